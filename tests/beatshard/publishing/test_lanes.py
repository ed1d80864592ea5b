"""Lanes: which teams' runs overtake other runs of the same tier."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from beatshard.publishing import publisher
from beatshard.publishing.encoding import queue_of
from beatshard.publishing.publisher import Lanes
from tests.support.publishing import some_runs


def sent(to: Lanes, **teams: int) -> Counter[tuple[str, str]]:
    """Count the runs per team and queue when these runs are due together."""
    runs = [replace(run, namespace=team) for team, count in teams.items() for run in some_runs(count)]
    to.assign(runs)
    return Counter((run.namespace, queue_of(run)) for run in runs)


def test_single_run_goes_past_a_flood_and_the_flood_does_not() -> None:
    to = Lanes()
    assert sent(to, busy=500) == {("busy", "tocsin.default"): 500}
    assert sent(to, busy=500, other=1) == {
        ("busy", "tocsin.default"): 500,
        ("other", "tocsin.default._quiet"): 1,
    }
    assert sent(to, other=99) == {("other", "tocsin.default._quiet"): 99}
    assert sent(to, other=50) == {("other", "tocsin.default"): 50}, "it asks for as much as others now"


def test_single_team_and_teams_with_equal_load_use_one_queue() -> None:
    to = Lanes()
    assert sent(to, one=1) == {("one", "tocsin.default"): 1}
    assert set(sent(to, one=3, other=2).values()) == {3, 2}
    assert sent(Lanes(), one=3, other=2) == {("one", "tocsin.default"): 3, ("other", "tocsin.default"): 2}


def test_tiers_and_dedicated_queues_stay_separate() -> None:
    to = Lanes()
    sent(to, busy=500)
    (run,) = some_runs(1)
    runs = [
        replace(run, namespace="other", tier="batch"),
        replace(run, namespace="other", task_kind="docker"),
    ]
    to.assign(runs)
    assert [queue_of(each) for each in runs] == ["tocsin.batch", "tocsin.docker.default"]


def test_flood_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    to = Lanes()
    sent(to, busy=500)
    monkeypatch.setattr(publisher, "HALF", 0.0)
    sent(to, third=1)
    assert sent(to, other=1) == {("other", "tocsin.default"): 1}
