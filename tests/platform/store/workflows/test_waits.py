"""A workflow is stuck if no worker serves its pool or that of an activity, and not if it merely waits."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.teams import listed, other_team
from tests.platform.store.calls import as_worker
from tests.support.api import Api
from tests.support.simulated_workflows import HOUR, Workflows, activity, child
from tocsin.config.queues import consumed
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.model.status import Suspension
from tocsin.store.cluster import workers
from tocsin.store.run_sql import stuck
from tocsin.store.runs import backlog
from tocsin.store.workflows import listing, waits

NO_WORKER = "no worker serves pool gpu (tier default) for "


@pytest.fixture
def world(api: Api) -> Workflows:
    _register(api, "default")
    return Workflows(api)


def _register(api: Api, pool: str, kinds: tuple[str, ...] = ("", "workflow", "activity")) -> None:
    """Register a worker whose slots are all in use."""
    queues = consumed(["default"], [pool], 2, kinds)
    as_worker(
        api.url, workers.register, pool, tiers=["default"], queues=queues, slots=1, running=1, lease=HOUR
    )


def _problems(world: Workflows) -> dict[str, Any]:
    """Return the problems of the stuck workflows, on which list, count and descriptions must agree."""
    world.fire()
    world.db.execute("UPDATE runs SET created_at = created_at - interval '1 min'")
    http = world.api.http
    problems = {
        item["workflowId"]: item["problem"] for item in http.get("/workflows?stuck=true").json()["items"]
    }
    assert http.get("/workflow-counts").json()["stuck"] == {"count": len(problems), "complete": True}
    for item in http.get("/workflows").json()["items"]:
        description = http.get(f"/workflows/{item['runId']}/description").json()
        assert item["problem"] == description["problem"] == problems.get(item["workflowId"])
    return problems


@pytest.mark.slow
@pytest.mark.parametrize("few_workflows", [0, 100], ids=["large team", "small team"])
def test_runs_of_a_pool_without_workers_are_stuck(
    world: Workflows, api: Api, settings: Settings, monkeypatch: pytest.MonkeyPatch, few_workflows: int
) -> None:
    monkeypatch.setattr(listing, "FEW_WORKFLOWS", few_workflows)
    world.start("render", pool="gpu")
    world.request(world.start("order"), child(pool="gpu"), activity(), activity(pool="gpu"))
    world.request(world.start("parent"), child(pool="gpu"))
    assert _problems(world) == {
        "order": NO_WORKER + "shop.charge",
        **dict.fromkeys(("render", "order/1", "parent/1"), NO_WORKER + "workflows"),
    }
    assert listed(api, "/workflows?stuck=true&parent=order", "workflowId") == ["order/1"]
    assert backlog.queued(api.db)[backlog.QueueGroup("default", "gpu", "activity")].runs == 1
    with other_team(api, settings) as other:
        assert listed(other, "/workflows?stuck=true", "workflowId") == []
    _register(api, "gpu")
    assert _problems(world) == {}


def test_backlog_permit_delay_and_pause_are_not_stuck(world: Workflows, api: Api) -> None:
    limit = {"key": "db", "max": 1}
    http_task = {"task": {"http": {"url": "http://example.com/"}}, "timeoutSec": 60}
    world.request(
        world.start("busy"), activity(), http_task, activity(pool="gpu", gate="db", concurrency=limit)
    )
    world.start("backlog")
    world.start("permit", pool="gpu", concurrency=limit)
    world.start("delayed", pool="gpu", delaySec=3600)
    world.request(world.start("paused"), activity(pool="gpu"))
    api.http.post("/workflows/paused/pause").raise_for_status()
    world.due(pool="gpu")
    assert _problems(world) == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("duty = 'cordoned'", ["render"]),
        ("expires_at = now()", ["render"]),
        ("queues = '{tocsin.default.gpu,tocsin.workflow.batch.gpu}'", ["render"]),
        ("queues = NULL", []),
    ],
    ids=["cordoned", "dead", "other kind or tier", "unknown queues"],
)
def test_only_workers_in_service_count(world: Workflows, api: Api, change: str, expected: list[str]) -> None:
    _register(api, "gpu")
    world.start("render", pool="gpu")
    api.db.execute(f"UPDATE workers SET {change} WHERE worker_id = 'gpu'")
    assert list(_problems(world)) == expected


@pytest.mark.slow
def test_unserved_activity_is_found_behind_many_newer_ones(world: Workflows) -> None:
    world.request(world.start("order"), activity(pool="gpu"), *[activity()] * waits.LISTED_RUNS)
    assert _problems(world) == {"order": NO_WORKER + "shop.charge"}


@pytest.mark.slow
def test_count_is_incomplete_if_queued_runs_were_not_read(
    world: Workflows, api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(3):
        world.start(f"render-{number}", pool="gpu")
    assert len(_problems(world)) == 3
    monkeypatch.setattr(stuck, "MAX_QUEUED_RUNS", 2)
    assert api.http.get("/workflow-counts").json()["stuck"] == {"count": 2, "complete": False}


@pytest.mark.slow
def test_backlog_of_one_workflow_does_not_hide_other_partitions(
    world: Workflows, api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = sorted(("order", "render"), key=lambda name: partition_of_name("default", name))
    world.request(world.start(first), *[activity()] * 5)
    world.start(second, pool="gpu")
    assert list(_problems(world)) == [second]
    monkeypatch.setattr(stuck, "MAX_QUEUED_RUNS", 4)
    monkeypatch.setattr(stuck, "MAX_QUEUED_RUNS_OF_PARTITION", 2)
    assert api.http.get("/workflow-counts").json()["stuck"] == {"count": 1, "complete": False}


@pytest.mark.slow
def test_activity_that_a_deployment_interrupts_is_not_stuck(world: Workflows) -> None:
    world.request(world.start("order"), activity())
    world.fire()
    for suspension, expected in ((Suspension.DEPLOYMENT, []), (None, ["order"])):
        world.db.execute(
            "UPDATE runs SET reason = 'handed_over', error = 'returned', suspension = %s,"
            " attempt_started_at = now() - interval '1 hour' WHERE task_kind = 'activity'",
            (suspension,),
        )
        assert list(_problems(world)) == expected
