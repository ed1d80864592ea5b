"""Filters of workflows, and actions on all workflows that match them."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.teams import listed, other_team
from tests.support.api import Api
from tests.support.simulated_workflows import Workflows, activity, child
from tocsin.config.settings import Settings


@pytest.fixture
def world(api: Api) -> Workflows:
    return Workflows(api)


def _act(api: Api, action: str, **body: Any) -> Any:
    return api.http.post("/workflow-actions", json={"action": action, **body}).json()


def test_filters_of_children_release_and_pause(world: Workflows, api: Api) -> None:
    first_child, _ = world.request(world.start("order"), child(), child())
    world.pass_on(first_child)
    world.start("refund")
    api.http.post("/workflows/refund/pause").raise_for_status()
    api.db.execute("UPDATE runs SET release = 'shop-1.4' WHERE own IS NULL AND started_at IS NOT NULL")
    for query, expected in {
        "children=false": ["refund", "order"],
        "children=false&stuck=true": ["order/1"],
        "children=false&parent=order": ["order/2", "order/1"],
        "release=shop-1.4": ["order"],
        "paused=true": ["refund"],
        "paused=false&children=false": ["order"],
    }.items():
        assert listed(api, f"/workflows?{query}", "workflowId") == expected, query
    counts = api.http.get("/workflow-counts?children=false").json()
    assert (counts["running"]["count"], counts["stuck"]["count"]) == (2, 1)


def test_action_needs_the_count_and_stays_in_the_team(world: Workflows, api: Api, settings: Settings) -> None:
    runs = [str(world.start(name)) for name in ("order-1", "order-2")]
    world.start("refund")
    with other_team(api, settings) as other:
        foreign_run = str(Workflows(other).start("order-3"))
        assert _act(api, "pause", filter={"search": "order"}, expect=3)["code"] == "count_differs"
        assert listed(api, "/workflows?paused=true", "runId") == []
        assert _act(api, "pause", filter={"search": "order"}, expect=2, reason="outage")["done"] == 2
        result = _act(api, "resume", workflows=[foreign_run, "refund", "order-1"])
        assert (result["done"], [item["code"] for item in result["refused"]]) == (
            1,
            ["not_found", "workflow_not_paused"],
        )
    entries = api.http.get("/audit-events?operation=pauseWorkflow").json()["items"]
    assert {(entry["target"], entry["reason"]) for entry in entries} == {
        (f"/workflows/{run}/pause", "outage") for run in runs
    }
    assert _act(api, "terminate", filter={"paused": True}, expect=1) == {"done": 1, "refused": []}
    assert listed(api, "/workflows?status=cancelled", "workflowId") == ["order-2"]


def test_retry_ends_every_wait_of_stuck_workflows(world: Workflows, api: Api) -> None:
    (failing,) = world.request(world.start("failing"), activity())
    world.keep_failing(failing)
    (unknown,) = world.request(world.start("unknown-activity"), activity())
    world.pass_on(unknown)
    world.pass_on(old_code := world.start("old-code"))
    assert _act(api, "retry-now", filter={"stuck": True}, expect=3) == {"done": 3, "refused": []}
    world.fire()
    states = [world.read(key, "status, attempt") for key in (failing, unknown, old_code)]
    assert states == [("queued", 4), ("queued", 1), ("queued", 1)]
