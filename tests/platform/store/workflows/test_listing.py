"""Failed and cancelled children leave the lists when their workflow is repaired or started over."""

from __future__ import annotations

import pytest

from tests.api.teams import listed
from tests.support.api import Api
from tests.support.simulated_workflows import Workflows, child, key_from
from tocsin.ids import RunKey


def _unsuccessful(api: Api) -> set[RunKey]:
    """Return the failed and cancelled workflows, on which the lists and counts must agree."""
    counts, items = api.http.get("/workflow-counts").json(), api.http.get("/workflows").json()["items"]
    runs = []
    for status in ("failed", "cancelled"):
        of_status = listed(api, f"/workflows?status={status}", "runId")
        assert counts[status] == {"count": len(of_status), "complete": True}
        assert {item["runId"] for item in items if item["status"] == status} == set(of_status)
        runs += of_status
    return set(map(key_from, runs))


def _fail_with_descendants(world: Workflows, key: RunKey) -> set[RunKey]:
    """Let a grandchild fail its parent and this workflow, whose second child is cancelled."""
    failing, sibling = world.request(key, child(), child())
    (grandchild,) = world.request(failing, child())
    for run in (grandchild, failing, key):
        world.fail(run)
    return {key, failing, sibling, grandchild}


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("way", ["reset", "retry", "redrive"])
def test_children_leave_the_failures_with_their_workflow(api: Api, way: str) -> None:
    world = Workflows(api)
    order = world.start("order")
    failures = _fail_with_descendants(world, order)
    others = _fail_with_descendants(world, world.start("other"))
    assert _unsuccessful(api) == failures | others
    path, body = {
        "reset": ("/workflows/order/reset", {}),
        "retry": (f"/runs/{order}/retry", None),
        "redrive": ("/dead-letters/redrive", {"runIds": [str(order)]}),
    }[way]
    api.http.post(path, json=body).raise_for_status()
    assert _unsuccessful(api) == others
    assert sorted(listed(api, f"/workflows?parent={order}", "status")) == ["cancelled", "failed"]


@pytest.mark.slow
def test_child_that_fails_after_a_redrive_is_listed(api: Api) -> None:
    world = Workflows(api)
    order = world.start("order")
    _fail_with_descendants(world, order)
    api.http.post("/dead-letters/redrive", json={"runIds": [str(order)]}).raise_for_status()
    (new_child,) = world.request(order, child(), first=3)
    world.fail(new_child)
    assert _unsuccessful(api) == {new_child}


@pytest.mark.slow
def test_detached_child_stays_until_it_is_reset_itself(api: Api) -> None:
    world = Workflows(api)
    order = world.start("order")
    detached, _ = world.request(order, child(awaited=False, onParentEnd="abandon"), child())
    failures = _fail_with_descendants(world, detached)
    api.http.post("/workflows/order/reset", json={}).raise_for_status()
    assert _unsuccessful(api) == failures
    api.http.post(f"/workflows/{detached}/reset", json={}).raise_for_status()
    assert _unsuccessful(api) == set()


@pytest.mark.gate
@pytest.mark.long
def test_children_of_an_unrepaired_run_stay(api: Api) -> None:
    world = Workflows(api)
    order, dismissed = world.start("order"), world.start("dismissed")
    failures = _fail_with_descendants(world, order) | _fail_with_descendants(world, dismissed)
    world.start("order")
    api.http.post("/dead-letters/discard", json={"runIds": [str(dismissed)]}).raise_for_status()
    assert _unsuccessful(api) == failures - {order}
