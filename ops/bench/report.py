"""Output of figures: one JSON line each in `ops/bench/out/results.jsonl`, and a table for the terminal.

A figure is {"bench", "figure", "value", "unit", "reference", "ratio", "conditions"}, with the machine's
description, key exchange and calibration. `reference` is the
baseline measured in the same run (a peer or a bare loop), and `ratio` is value / reference. Both are null without a
baseline. `all.py` generates docs/operation/performance.md from the figures.
"""

from __future__ import annotations

import json
import os
import platform
import re
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import cache
from importlib import metadata
from pathlib import Path

from stand import StockPostgres

OUT = Path(os.environ.get("TOCSIN_BENCH_OUT") or Path(__file__).with_name("out"))
BENCH = os.environ.get("TOCSIN_BENCH_NAME") or Path(sys.argv[0]).stem  # `all.py` sets the name
_NAMES = ("tocsin", "celery", "kombu", "psycopg", "celery-redbeat", "dbos", "absurd-sdk", "temporalio")
_KEY_SHARE = re.compile(rb"\x00\x33....(\x00[\x17\x18\x19\x1d]|\x11\xec)", re.DOTALL)  # RFC 8446, 4.2.8
_GROUPS = {0x17: "P-256", 0x18: "P-384", 0x19: "P-521", 0x1D: "X25519", 0x11EC: "X25519MLKEM768"}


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


def key_exchange() -> str:
    """Return the group of the key that a TLS client offers first, which depends on OpenSSL and `openssl.cnf`."""
    hello = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="example.com")
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    share = _KEY_SHARE.search(hello.read(), pos=76)  # after the random bytes and the session ID
    return _GROUPS[int.from_bytes(share[1])] if share else "an unknown group"


def calibration() -> float:
    """Return the milliseconds of CPU that a fixed loop takes, as a measure of the machine's present speed."""
    began = time.thread_time()
    for number in range(50_000):
        json.loads(json.dumps({"number": number, "text": str(number)}))
    return (time.thread_time() - began) * 1000


def write(figures: list[Figure]) -> None:
    """Append to the results and print the table."""
    OUT.mkdir(exist_ok=True)
    machine = {"machine": versions(), "key_exchange": key_exchange(), "calibration": calibration()}
    with (OUT / "results.jsonl").open("a") as file:
        for figure in figures:
            file.write(
                json.dumps({"bench": BENCH, **asdict(figure), "ratio": figure.ratio, **machine}) + "\n"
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
