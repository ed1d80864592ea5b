"""The short form of `make chaos WORKFLOWS=1000`, and tests that its judge detects defects."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from chaos import deployment
from chaos.cluster import Cluster, Shape
from chaos.workflows import LINKS, environment, run, wrong

pytestmark = pytest.mark.gate

SMALL = Shape(nodes=2, workers=2, databases=2, rabbits=1, zookeepers=1)
TOKENS = [f"t{number}" for number in range(LINKS)]


@pytest.mark.long
def test_worker_and_a_node_die_under_forty_workflows(tmp_path: Path) -> None:
    with Cluster(tmp_path, SMALL, more=environment) as cluster:
        assert run(cluster, 1, 40, ["kill-worker", "kill-beat"], 240.0, pause=1.0) == []


@pytest.mark.slow
def test_workflows_without_a_broker_survive_a_worker_and_a_restart_of_postgres(tmp_path: Path) -> None:
    with Cluster(tmp_path, replace(SMALL, rabbits=0, databases=1), more=environment) as cluster:
        assert run(cluster, 1, 20, ["kill-worker", "restart-postgres"], 240.0, pause=1.0) == []


@pytest.mark.long
def test_workers_are_replaced_under_forty_workflows(tmp_path: Path) -> None:
    with Cluster(tmp_path, SMALL, more=deployment.environment) as cluster:
        assert deployment.run(cluster, 40, 240.0) == []


def _judged(tokens: list[str], events: Any, calls: Any) -> str:
    return "; ".join(wrong("flow", "succeeded", tokens, events, calls))


def _sound() -> tuple[list[Any], dict[tuple[str, int], dict[str, str]]]:
    events = [(n + 1, "activity_ended", {"result": token}) for n, token in enumerate(TOKENS)]
    calls = {("flow", n): {token: TOKENS[n - 1] if n else ""} for n, token in enumerate(TOKENS)}
    return [*events, (LINKS + 1, "succeeded", {})], calls


def test_sound_history_has_no_findings() -> None:
    assert _judged(TOKENS, *_sound()) == ""


@pytest.mark.parametrize("defect", ["gap", "twice", "never", "strange", "ends"])
def test_judge_detects_every_defect(defect: str) -> None:
    events, calls = _sound()
    match defect:
        case "gap":
            del events[3]
        case "twice":
            events[4] = (5, "activity_ended", {"result": "other"})
        case "never":
            calls["flow", 4] = {"other": TOKENS[3]}
        case "strange":
            calls["flow", 4]["other"] = "a result that was lost"
        case _:
            events.append((LINKS + 2, "failed", {}))
    messages = {
        "gap": "gap",
        "twice": "other results",
        "never": "never executed",
        "strange": "not in the history",
    }
    assert messages.get(defect, "not ended once") in _judged(TOKENS, events, calls)
