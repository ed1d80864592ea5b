"""Stuck workflows are grouped by cause, stay stuck while a worker tries them, and are notified once."""

from __future__ import annotations

from uuid import uuid4

import pytest

from tests.api.teams import listed, start_run
from tests.platform.store.calls import as_worker
from tests.support.api import Api
from tests.support.simulated_workflows import HOUR, Workflows, activity, child, key_from
from tocsin.ids import PARTITIONS
from tocsin.store.attempts import leases
from tocsin.store.attempts.records import Lease
from tocsin.store.notifications import events
from tocsin.store.run_sql import stuck
from tocsin.store.workflows import listing


@pytest.fixture
def world(api: Api) -> Workflows:
    return Workflows(api)


def test_causes_select_their_workflows(world: Workflows, api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "CAUSE_CHUNK", 1)
    for name, error in (("a", "KeyError: 'a'"), ("b", "KeyError: 'b'"), ("c", "TimeoutError")):
        (run,) = world.request(world.start(name), activity())
        world.keep_failing(run, error)
    world.pass_on(world.start("d"))
    groups = api.http.get("/workflow-causes").json()["items"]
    assert [(group["title"], group["count"]) for group in groups] == [
        ("KeyError in shop.charge", 2),
        ("Waiting for another worker: shop.pay", 1),
        ("TimeoutError in shop.charge", 1),
    ]
    selected = [listed(api, f"/workflows?limit=2&cause={group['cause']}", "workflowId") for group in groups]
    assert selected == [["b", "a"], ["d"], ["c"]]


def test_workflow_stays_stuck_while_a_worker_tries_it(world: Workflows, api: Api) -> None:
    key = world.start("order")
    world.pass_on(key)
    api.http.post("/workflows/order/retry-now").raise_for_status()
    world.fire()
    lease = Lease(key=key, attempt=1, token=uuid4(), is_workflow=True)
    assert as_worker(api.url, leases.claim, [lease], owner="w-1", lease=HOUR)
    assert listed(api, "/workflows?stuck=true", "status") == ["running"]


def test_job_with_a_stuck_child_is_notified_once(world: Workflows, api: Api) -> None:
    task = {"workflow": {"name": "shop.pay"}}
    api.http.post("/jobs", json={"name": "nightly", "task": task, "notify": "alerts"}).raise_for_status()
    for run in world.request(key_from(start_run(api, "nightly")), child(), child()):
        world.pass_on(run)
    world.pass_on(world.start("without-channel"))
    for _ in range(2):
        stuck.notify(api.db, range(PARTITIONS))
    assert api.rows("SELECT source FROM job_events") == [("stuck",)]
    batch = events.next_batch(api.db, "default")
    assert batch is not None
    (event,) = events.of_batch(api.db, "default", batch)
    assert (event.channel, event.name, event.cause) == ("alerts", "nightly", "stuck shop.pay")
