"""The short form of `make chaos`: seeds of cheap faults on a small cluster, and a mutant to test the judge."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from chaos.cluster import Cluster, Shape
from chaos.evidence import explain
from chaos.mutate import MUTANTS, attempt
from chaos.trial import Options, run

pytestmark = [pytest.mark.slow, pytest.mark.gate]

SMALL = Shape(nodes=2, workers=2, databases=2, rabbits=1, zookeepers=1)
FAULTS = {
    1: ["kill-beat", "pause-worker", "hanging-target"],
    2: ["lost-commit", "kill-worker", "pause-beat"],
    3: ["restart-postgres", "kill-beat", "kill-worker"],
}
# On a busy machine runs can be late and a four-second lease can expire; `make chaos` checks those as well.
TIMED = {"late", "unjustified"}


@pytest.mark.ci_cases("one")
@pytest.mark.parametrize(
    ("rabbits", "seeds"),
    [(1, [2]), (0, [3]), pytest.param(1, [1, 2], marks=pytest.mark.long)],
    ids=["one", "database", "two"],
)
def test_seeds_of_cheap_faults(tmp_path: Path, rabbits: int, seeds: list[int]) -> None:
    with Cluster(tmp_path, replace(SMALL, rabbits=rabbits)) as cluster:
        for seed in seeds:
            names = FAULTS[seed]
            options = Options(seed=seed, seconds=18, names=names, size=0.5, hold=5, calm=1)
            history, findings, figures = run(cluster, options)
            wrong = [finding for finding in findings if finding.verdict not in TIMED]
            assert not wrong, explain(history, wrong)
            assert figures["faults"] == names
            assert figures["runs"] > 100


@pytest.mark.long
@pytest.mark.parametrize("name", ["no-republish"])
def test_mutant_is_found(name: str) -> None:
    mutant = next(each for each in MUTANTS if each.name == name)
    right, verdicts, evidence = attempt(mutant, seconds=15, quiet=5)
    assert right, f"{verdicts}\n{evidence}"
