"""The checks before a release that CI leaves out: other versions, the long tests and the mutants.

    make release-check [ARGS="--restart"] [ARGS="--only mutant"]

A failed step does not stop the others. Results are recorded in build/release-check, so the next call resumes: it
skips the steps that have passed, and of a step with failed tests it repeats only those. Once all steps have passed,
the next call starts from the beginning. The summary marks a step that has taken more than an hour.
"""

from __future__ import annotations

import argparse
import json
import runpy
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, NotRequired, TypedDict

ROOT = Path(__file__).resolve().parents[2]
MAX_STEP_SECONDS = 3600
# Expressions for pytest's -k. A long test belongs to the first step that matches it. Paths would also change which
# modules are imported, and Hypothesis takes constants from those.
LONG_STEPS = {
    "long-chaos": "chaos",
    "long-sequences-1": "test_random_sequences and ([10 or [11)",  # the first digits of a case's seed
    "long-sequences-2": "test_random_sequences and ([12 or [13)",
    "long-sequences-3": "test_random_sequences and ([14 or [15)",
    "long-sequences-4": "test_random_sequences",
    "long-ledgers": "test_random_ledgers",
    "long-deployments": "test_random_deployments",
    "long-workflows": "tasks and workflows",
    "long-celery-redis": "beatshard and redis",
    "long-celery-other": "beatshard",
    "long-ops": "bench or installation or prometheus",
    "long-e2e": "e2e",
    "long-interfaces": "console or docs or cli",
    "long-other": "long",
}
_TESTS_FAILED = 1  # pytest's exit code when it has run all tests


class Step(NamedTuple):
    """Command of a check; one that ends in pytest accepts its arguments."""

    command: tuple[str, ...]
    is_pytest: bool = False


class Result(TypedDict):
    """Record of a step; `seconds` includes its earlier attempts."""

    code: int
    seconds: float
    commit: str
    is_too_long: NotRequired[bool]  # a single attempt has exceeded MAX_STEP_SECONDS


def release_steps() -> dict[str, Step]:
    """Return the steps by name, in order."""
    mutants = runpy.run_path(str(ROOT / "ops/chaos/mutants/sitecustomize.py"))["MUTANTS"]
    steps = {
        f"matrix-{name}": Step((sys.executable, "ops/release/matrix.py", name), True)
        for name in ("oldest", "newest")
    }
    long = (sys.executable, "-m", "pytest", "-m", "long", "--verbose", "--durations=30")
    # Next to tests with many processes, a test with one gets a tenth of the machine.
    parallel = ("-n", "4", "--no-loadscope-reorder", "--timeout=3600")
    exclusions = ""
    for name, expression in LONG_STEPS.items():
        # The chaos tests judge lateness, so no other test may use the machine.
        options = () if name == "long-chaos" else parallel
        steps[name] = Step((*long, *options, "-k", f"({expression}){exclusions}"), True)
        exclusions += f" and not ({expression})"
    for name in ("control", *mutants):
        steps[f"mutant-{name}"] = Step(("make", "--no-print-directory", "chaos-mutants", f"MUTANT={name}"))
    return steps


def run_steps(steps: Mapping[str, Step], directory: Path, only: str = "") -> bool:
    """Run the steps that have not passed and whose name begins with `only`; return whether these all passed."""
    record = directory / "results.json"
    results = _read(record)
    passed = {name for name, result in results.items() if result["code"] == 0}
    if passed >= steps.keys():
        shutil.rmtree(directory)
        results, passed = {}, set()
    directory.mkdir(parents=True, exist_ok=True)
    selected = [name for name in steps if name.startswith(only)]
    for name in selected:
        if name not in passed:
            result = _run(name, steps[name], directory, results.get(name))
            results = _read(record) | {name: result}  # another call may have recorded other steps meanwhile
            record.write_text(json.dumps(results, indent=1))
        result = results[name]
        outcome = f"FAILED, see {directory / name}.log" if result["code"] else "passed"
        if result.get("is_too_long"):
            outcome += "; OVER AN HOUR, split this step"
        print(f"{name:<24}{result['seconds']:>6.0f} s  {result['commit']:<14}{outcome}", flush=True)
    failed = sum(results[name]["code"] != 0 for name in selected)
    minutes = sum(results[name]["seconds"] for name in selected) / 60
    print(f"{len(selected) - failed} of {len(selected)} steps passed in {minutes:.0f} min")
    return not failed


def _read(record: Path) -> dict[str, Result]:
    return json.loads(record.read_text()) if record.exists() else {}


def _run(name: str, step: Step, directory: Path, earlier: Result | None) -> Result:
    command, cache = list(step.command), directory / f"{name}-cache"
    if step.is_pytest:
        command += ["-o", f"cache_dir={cache}"]
        if earlier and earlier["code"] == _TESTS_FAILED:
            command.append("--last-failed")
    git = subprocess.run(
        ["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    began = time.monotonic()
    with (directory / f"{name}.log").open("w") as log:
        code = subprocess.run(command, cwd=ROOT, stdout=log, stderr=log, check=False).returncode
    seconds = time.monotonic() - began
    is_too_long = seconds > MAX_STEP_SECONDS
    if earlier:
        seconds += earlier["seconds"]
        is_too_long |= earlier.get("is_too_long", False)
    return {"code": code, "seconds": seconds, "commit": git.stdout.strip(), "is_too_long": is_too_long}


def main() -> int:
    """Run the checks; the exit code is 1 if one has failed."""
    parser = argparse.ArgumentParser(prog="make release-check", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--restart", action="store_true", help="forget the steps that have passed")
    parser.add_argument("--only", default="", metavar="PREFIX", help="matrix, long, mutant, or one step")
    options = parser.parse_args()
    steps, directory = release_steps(), ROOT / "build/release-check"
    if not any(name.startswith(options.only) for name in steps):
        parser.error(f"no step begins with {options.only!r}; the steps are {', '.join(steps)}")
    if options.restart:
        shutil.rmtree(directory, ignore_errors=True)
    return 0 if run_steps(steps, directory, options.only) else 1


if __name__ == "__main__":
    sys.exit(main())
