"""Pools, concurrency limits and rates of activities and children, on real workers."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.workflows import NEXT, Shop
from tests.tasks.workflows.results import ended, result_of


def _start(shop: Shop, name: str, *args: Any) -> str:
    body = {"workflow": f"workflows.shop_next.{name}", "args": args}
    return str(shop.platform.client.post("/workflows", json=body).raise_for_status().json()["runId"])


def _states(shop: Shop) -> list[str]:
    """Return the reason or the status of the runs that have a limit, the oldest first."""
    statement = "SELECT coalesce(reason, status) FROM runs WHERE own ? 'gate' ORDER BY scheduled_at"
    return [state for (state,) in shop.platform.database.execute(statement)]


@pytest.mark.slow
def test_activities_and_children_go_to_their_pools(shop: Shop) -> None:
    shop.worker(**NEXT)
    shop.worker(**NEXT, TOCSIN_POOLS="gpu")
    assert result_of(ended(shop, _start(shop, "pools"))) == ["default", "gpu", "gpu", ["gpu", "default"]]
    assert result_of(ended(shop, _start(shop, "moves_child"))) == ["default", "gpu"]


@pytest.mark.slow
@pytest.mark.layouts("command", "embedded")  # activities must not be passed on
def test_limit_holds_for_all_workflows_together(shop: Shop) -> None:
    shop.worker(**NEXT)
    runs = [_start(shop, "queues_up", 6) for _ in range(2)]
    assert [result_of(ended(shop, run)) for run in runs] == [2, 2]


def test_child_keeps_its_permit_while_it_sleeps(shop: Shop) -> None:
    shop.worker(**NEXT)
    parent, client = _start(shop, "two_exclusive_children"), shop.platform.client
    shop.platform.wait(lambda: _states(shop) == ["sleeping", "limit"])
    events = client.get(f"/workflows/{parent}/history").json()["items"]
    first, second = (event["runId"] for event in events if event["runId"])
    for action, body in (("signal", {"name": "leave"}), ("pause", {}), ("resume", {})):
        client.post(f"/workflows/{second}/{action}", json=body).raise_for_status()
    ended(shop, _start(shop, "pool_of_child"))
    shop.platform.wait(lambda: not shop.platform.database.execute("SELECT 1 FROM triggers").fetchall())
    assert _states(shop) == ["sleeping", "limit"], "no message lets a child pass its limit"
    client.post(f"/workflows/{first}/signal", json={"name": "leave"}).raise_for_status()
    assert ended(shop, parent)["status"] == "succeeded"


@pytest.mark.slow
@pytest.mark.parametrize("is_child", [False, True])
def test_executions_over_the_rate_wait(shop: Shop, is_child: bool) -> None:
    shop.worker(**NEXT)
    _start(shop, "over_the_rate", is_child)
    shop.platform.wait(lambda: _states(shop).count("succeeded") >= 2)
    assert _states(shop) == ["succeeded", "succeeded", "limit"]
