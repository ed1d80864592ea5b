"""Output of figures: one JSON line each in `ops/bench/out/results.jsonl`, and a table for the terminal.

A figure is {"bench", "figure", "value", "unit", "reference", "ratio", "conditions", "machine"}. `reference` is the
baseline measured in the same run (a peer or a bare loop), and `ratio` is value / reference. Both are null without a
baseline. `all.py` generates docs/operation/performance.md from the figures.
"""

from __future__ import annotations

import json
import os
import platform
import ssl
import subprocess
import sys
import tempfile
from dataclasses import asdict, dataclass
from functools import cache
from importlib import metadata
from pathlib import Path

from stand import StockPostgres

OUT = Path(os.environ.get("TOCSIN_BENCH_OUT") or Path(__file__).with_name("out"))
BENCH = os.environ.get("TOCSIN_BENCH_NAME") or Path(sys.argv[0]).stem  # `all.py` sets the name
_NAMES = ("tocsin", "celery", "kombu", "psycopg", "celery-redbeat", "dbos", "absurd-sdk", "temporalio")


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """Measured value; the module docstring describes the fields."""

    figure: str
    value: float
    unit: str
    reference: float | None = None
    conditions: str = ""

    @property
    def ratio(self) -> float | None:
        return self.value / self.reference if self.reference else None


def scratch() -> Path:
    """Create a temporary directory for one measurement."""
    return Path(tempfile.mkdtemp(prefix="tocsin-bench-"))


@cache
def versions() -> str:
    """Describe the machine and the versions of the measured packages in one line."""
    packages = []
    for name in _NAMES:
        try:
            packages.append(f"{name} {metadata.version(name)}")
        except metadata.PackageNotFoundError:
            continue
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    machine = f"{os.cpu_count()} cores, {memory:.0f} GiB, {platform.system()} {platform.release()}"
    server = subprocess.check_output([StockPostgres.binaries() / "postgres", "--version"], text=True).split()[
        2
    ]
    return f"{machine}; PostgreSQL {server} with default settings; Python {platform.python_version()} with {' '.join(ssl.OPENSSL_VERSION.split()[:2])}; {', '.join(packages)}"


def write(figures: list[Figure]) -> None:
    """Append to the results and print the table."""
    OUT.mkdir(exist_ok=True)
    with (OUT / "results.jsonl").open("a") as file:
        for figure in figures:
            file.write(
                json.dumps({"bench": BENCH, **asdict(figure), "ratio": figure.ratio, "machine": versions()})
                + "\n"
            )
    print(versions())
    width = max(len(figure.figure) for figure in figures)
    for figure in figures:
        comparison = (
            f"{figure.reference:>12,.2f} {figure.ratio:>8.2f} x" if figure.ratio is not None else " " * 23
        )
        print(
            f"{figure.figure:<{width}} {figure.value:>12,.2f} {figure.unit:<10}{comparison}  {figure.conditions}"
        )
    sys.stdout.flush()
