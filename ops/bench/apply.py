"""How long `tocsin apply` takes for many jobs: new, unchanged, changed, and removed with their set.

    python ops/bench/apply.py [--jobs 10000]

The whole command, from the files to the last answer, with an API and a PostgreSQL beside it.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import report
import stand
from report import Figure


def text(count: int, timeout: str) -> str:
    """So many jobs in one file."""
    return "".join(
        f"---\nname: job-{n}\nowner: billing\nschedule: {{cron: '{n % 60} {n % 24} * * *', timeZone: Europe/Berlin}}\n"
        f"task: {{http: {{url: https://x.example/{n}}}}}\ntimeout: {timeout}\nretryPolicy: {{maxAttempts: 5}}\n"
        for n in range(count)
    )


def main() -> None:
    """See the module."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=10_000)
    count = parser.parse_args().jobs
    figures = []
    with stand.servers() as place, ExitStack() as stack:
        url = stand.api(stack, place.env())
        file = report.scratch() / "jobs.tocsin.yaml"
        for what, written, more in (
            ("new", text(count, "20m"), []),
            ("unchanged", text(count, "20m"), []),
            ("changed", text(count, "30m"), []),
            ("removed", text(1, "30m"), ["--max-delete", str(count)]),
        ):
            figures.append(
                Figure(
                    figure=f"apply, {what}",
                    value=_apply(url, file, written, more),
                    unit="s",
                    conditions=f"{count:,} jobs",
                )
            )
    report.write(figures)


def _apply(url: str, file: Path, written: str, more: list[str]) -> float:
    file.write_text(written)
    command = [
        sys.executable,
        "-m",
        "tocsin_cli",
        "apply",
        str(file),
        "--yes",
        "--set",
        "bench",
        "--server",
        url,
        *more,
    ]
    began = time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - began


if __name__ == "__main__":
    main()
