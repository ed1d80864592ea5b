"""The release gate: other versions, the upgrades, further cases and the tests that have once failed, on one commit.

    make release-check [ARGS="--only matrix"]

A failed step does not stop the others. Results are recorded in build/release-check/COMMIT, so a further call on the
same commit skips the steps that have passed. Results of other commits never count.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAX_MINUTES = 90
_LONG = (
    sys.executable,
    "-m",
    "pytest",
    "-m",
    "long and gate",
    "--verbose",
    "--durations=30",
    "--timeout=1800",
)
STEPS = {
    "long-tests": (*_LONG, "-n", "4", "--no-loadscope-reorder", "--ignore=tests/ops/chaos"),
    "long-chaos": (*_LONG, "tests/ops/chaos"),  # alone, because these tests judge lateness
    "split-workers": (
        *("env", "TEST_LAYOUT=split", sys.executable, "-m", "pytest"),
        *("-m", "not long", "-n", "4", "tests/tasks/workflows"),
    ),
    "celery-5.6": ("make", "test-celery", 'PYTEST_ARGS=-m "slow and not long"'),
    "matrix-oldest": (sys.executable, "ops/release/matrix.py", "oldest"),
    "matrix-newest": (sys.executable, "ops/release/matrix.py", "newest"),
}


def clean_commit(root: Path) -> str:
    """Return the commit of the checkout. Exit if the files differ from it."""
    if changes := subprocess.check_output(["git", "status", "--porcelain"], cwd=root, text=True):
        sys.exit(f"The release gate judges one commit. Commit or remove these changes:\n{changes.rstrip()}")
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root, text=True)[:12]


def run_steps(steps: Mapping[str, Sequence[str]], root: Path, only: str = "") -> bool:
    """Run the steps whose name begins with `only`, unless they have passed on this commit; return whether all pass."""
    commit = clean_commit(root)
    (directory := root / "build/release-check" / commit).mkdir(parents=True, exist_ok=True)
    minutes, outcomes = 0.0, []
    for name, command in steps.items():
        record, log = directory / f"{name}.passed", directory / f"{name}.log"
        if record.exists():
            seconds = float(record.read_text())
        elif name.startswith(only):
            began = time.monotonic()
            with log.open("w") as file:
                code = subprocess.run(command, cwd=root, stdout=file, stderr=file, check=False).returncode
            seconds = time.monotonic() - began
            if clean_commit(root) != commit:
                sys.exit(
                    f"The checkout has left {commit} during the step {name}. Start the release gate again."
                )
            if code == 0:
                record.write_text(str(seconds))
        else:
            continue
        minutes += seconds / 60
        outcomes.append(record.exists())
        print(
            f"{name:<16}{seconds:>6.0f} s  {'passed' if record.exists() else f'FAILED, see {log}'}",
            flush=True,
        )
    excess = f", which is over the limit of {MAX_MINUTES}" if minutes > MAX_MINUTES else ""
    print(f"{commit}: {sum(outcomes)} of {len(steps)} steps passed in {minutes:.0f} min{excess}")
    return all(outcomes)


def main() -> int:
    """Run the steps; the exit code is 1 if one has failed."""
    parser = argparse.ArgumentParser(prog="make release-check", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", default="", metavar="PREFIX", help="matrix, long, or one step")
    only = parser.parse_args().only
    if not any(name.startswith(only) for name in STEPS):
        parser.error(f"no step begins with {only!r}; the steps are {', '.join(STEPS)}")
    return 0 if run_steps(STEPS, ROOT, only) else 1


if __name__ == "__main__":
    sys.exit(main())
