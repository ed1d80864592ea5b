"""Check that the judge reports each mutant of tocsin, and accepts the unchanged code.

    make chaos-mutants [MUTANT=old-epoch]

Every mutant runs on its own small cluster, with the faults that expose its bug. Where a random kill would rarely
hit the right moment, a node dies at a named crash point. Prints one line per mutant; the exit code is 1 if a mutant
is not detected or the control has a violation.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from chaos.cluster import Cluster, Shape
from chaos.evidence import explain
from chaos.trial import Options, run

_SMALL = Shape(nodes=2, workers=1, databases=1, rabbits=1, zookeepers=1)
_DIES = {"beat0": "after-commit-before-publish:15"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """A mutant and the faults that expose it; the findings must include a verdict in `expected`."""

    name: str
    expected: frozenset[str]
    faults: list[str] = field(default_factory=list)
    crash: dict[str, str] = field(default_factory=dict)


def _mutant(name: str, *expected: str, faults: str = "", crash: dict[str, str] | None = None) -> Mutant:
    return Mutant(name=name, expected=frozenset(expected), faults=faults.split(), crash=crash or {})


MUTANTS = [
    _mutant("", faults="pause-beat:beat0", crash=_DIES),  # the control
    _mutant("drop-trigger", "missed", "unaccounted"),
    _mutant("fire-early", "early"),
    _mutant("old-epoch", "usurped", faults="pause-beat:beat0"),
    _mutant("no-republish", "stuck", "missed", crash={"beat0": "after-commit-before-publish:10"}),
    _mutant("run-twice", "double"),
    _mutant("lose-retry", "stuck"),
    _mutant("let-overlap", "overlap"),
    _mutant("ignore-version", "stale"),
    _mutant("ignore-upstream", "premature"),
    _mutant("take-all-slots", "late", faults="hanging-target"),
]


def attempt(
    mutant: Mutant, seed: int = 1, seconds: float = 25.0, quiet: float = 15.0
) -> tuple[bool, Counter[str], str]:
    """Run a mutant; return whether the outcome is as expected, the verdicts and the evidence."""
    with (
        tempfile.TemporaryDirectory(prefix="tocsin-mutant-") as directory,
        Cluster(Path(directory), _SMALL, mutant=mutant.name, crash=mutant.crash) as cluster,
    ):
        options = Options(
            seed=seed, seconds=seconds, names=mutant.faults or ["none"], size=0.6, quiet=quiet, calm=3
        )
        history, findings, _ = run(cluster, options)
    verdicts = Counter(finding.verdict for finding in findings)
    passed = bool(verdicts.keys() & mutant.expected) if mutant.name else not findings
    return passed, verdicts, explain(history, findings)


def main() -> int:
    """Run the mutant selected on the command line, or all mutants."""
    parser = argparse.ArgumentParser(prog="make chaos-mutants", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--mutant", help="this one only; `control` for tocsin as it is")
    requested_name = parser.parse_args().mutant
    failures = 0
    for mutant in MUTANTS:
        name = mutant.name or "control"
        if requested_name not in (None, name):
            continue
        passed, verdicts, evidence = attempt(mutant)
        failures += not passed
        print(f"{name:<16}{'as it has to' if passed else 'WRONG':<14}{dict(verdicts)}", flush=True)
        if not passed or requested_name:
            print(evidence, flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
