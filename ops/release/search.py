"""Search for defects with new seeds for a given time, and then run the mutants.

    make search [MINUTES=60] [ARGS=--no-mutants]

The random tests and the chaos tests take turns, and a command that has begun runs to its end. Each printed command
repeats its cases on the same commit. Logs are in build/search.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import chain, cycle, takewhile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SEARCHES = ("make test-long SEARCH_SEED={seed} PYTEST_ARGS='-m search -n 4'", "make chaos SEED={seed}")


def searches(minutes: float) -> Iterator[str]:
    """Yield commands with new seeds until the time has passed."""
    deadline = time.monotonic() + 60 * minutes
    for command in takewhile(lambda _: time.monotonic() < deadline, cycle(SEARCHES)):
        yield command.format(seed=random.randrange(10**4, 10**8))


def run_commands(commands: Iterable[str], directory: Path) -> int:
    """Run all commands, and return the number of those that have failed."""
    directory.mkdir(parents=True, exist_ok=True)
    failures = 0
    for number, command in enumerate(commands, start=1):
        began, log = time.monotonic(), directory / f"{number}.log"
        with log.open("w") as file:
            code = subprocess.run(
                command, shell=True, cwd=ROOT, stdout=file, stderr=file, check=False
            ).returncode
        failures += code != 0
        print(
            f"{time.monotonic() - began:>5.0f} s  {command}: {f'FAILED, see {log}' if code else 'passed'}",
            flush=True,
        )
    return failures


def main() -> int:
    """Search; the exit code is 1 if a command has failed."""
    parser = argparse.ArgumentParser(prog="make search", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--no-mutants", action="store_true")
    options = parser.parse_args()
    commands = chain(searches(options.minutes), [] if options.no_mutants else ["make chaos-mutants"])
    return 1 if run_commands(commands, ROOT / "build/search" / time.strftime("%Y%m%d-%H%M%S")) else 0


if __name__ == "__main__":
    sys.exit(main())
