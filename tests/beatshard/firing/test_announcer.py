"""A node announces a burst once, with a lead that grows with its size, in messages that workers can read."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import timedelta
from types import SimpleNamespace

import pytest

from beatshard.firing import announcer
from beatshard.firing.announcer import Announcer
from beatshard.publishing.encoding import body
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.triggers.plans import PlanCache
from tocsin_tasks.messages import strategy


@dataclass
class Messages:
    """Publisher that keeps its messages."""

    runs: list = field(default_factory=list)
    connected: bool = True

    def publish(self, batch, confirmed) -> None:
        self.runs += batch.runs


def create(api, names, at, **fields) -> None:
    task = {"http": {"url": "http://reports.example.com/"}}
    jobs = [
        {"job": {"name": name, "task": task, "schedule": {"at": at.isoformat()}, **fields}} for name in names
    ]
    api.http.post("/jobs/apply", json={"jobs": jobs}).raise_for_status()


def announce(api, node: Announcer) -> None:
    for _ in range(4):
        node.step(api.db, [*range(PARTITIONS)])


@pytest.fixture
def at(api):
    return api.rows("SELECT date_trunc('second', clock_timestamp())")[0][0] + timedelta(seconds=290)


def test_lead_grows_with_the_burst_and_each_run_is_announced_once(api, at, monkeypatch) -> None:
    monkeypatch.setattr(announcer, "LEAD_PER_RUN", 3.0)
    messages = Messages()
    node = Announcer(Settings(max_lead=300, min_burst=10), PlanCache(), messages)
    create(api, ["first", *(f"small-{n}" for n in range(9))], at)
    announce(api, node)
    assert messages.runs == []
    create(api, [f"large-{n}" for n in range(90)], at)
    announce(api, node)
    create(api, ["urgent"], at, tier="critical")
    announce(api, node)
    sizes = [(run.tier, len(run.announcement.run_ids)) for run in messages.runs]
    assert sizes == [("default", 64), ("default", 36), ("critical", 1)]

    payload = json.dumps(body(messages.runs[0])).encode()
    assert len(payload) + 8 <= 4096, "the smallest frame of AMQP"
    delivery = strategy.read(SimpleNamespace(body=payload, content_type="application/json"))
    assert delivery.not_before == at.timestamp()
    assert list(map(str, delivery.announced)) == messages.runs[0].announcement.run_ids


@pytest.mark.parametrize("limits", [{"max_lead": 300, "min_burst": 3}, {"max_lead": 0, "min_burst": 1}])
def test_few_runs_are_not_announced_nor_any_without_a_lead(api, at, monkeypatch, limits) -> None:
    monkeypatch.setattr(announcer, "BASE_LEAD", 300)
    messages = Messages()
    create(api, ["a", "b"], at)
    announce(api, Announcer(Settings(**limits), PlanCache(), messages))
    assert messages.runs == []
