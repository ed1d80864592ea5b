"""An immediate retry starts the planned attempt of an activity, once, and not during a pause."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from tests.api.teams import other_team
from tests.platform.store.calls import after_commit, as_api
from tests.support.api import Api, problem
from tests.support.patience import PATIENCE
from tests.support.simulated_workflows import HOUR, Workflows, activity
from tocsin.config.settings import Settings
from tocsin.errors import ConflictError
from tocsin.ids import RunKey
from tocsin.model.status import Reason, Suspension
from tocsin.store.attempts.records import Ending
from tocsin.store.shards import connect
from tocsin.store.workflows import retries


@pytest.fixture
def world(api: Api) -> Workflows:
    return Workflows(api)


def _backing_off(world: Workflows, workflow_id: str) -> tuple[RunKey, RunKey]:
    workflow = world.start(workflow_id)
    (key,) = world.request(workflow, activity())
    world.back_off(key)
    return workflow, key


def _state(world: Workflows, key: RunKey) -> tuple[Any, ...]:
    world.fire()
    return world.read(key, "status, attempt")


def test_next_attempt_starts_once_and_other_waits_continue(world: Workflows, api: Api) -> None:
    _, of_other_workflow = _backing_off(world, "other")
    *failing, suspended = world.request(world.start("order"), *[activity()] * 3)
    for key in failing:
        world.back_off(key)
    fields = {"suspension": Suspension.DEPLOYMENT, "error": "the worker was stopped"}
    world.attempt(suspended, Ending.RESUME, reason=Reason.RESUMED, delay=HOUR, **fields)
    assert api.http.post("/workflows/order/retry-now").status_code == 202
    problem(api.http.post("/workflows/order/retry-now"), 409, "no_backoff")
    assert [_state(world, key) for key in failing] == [("queued", 2)] * 2
    assert [_state(world, key) for key in (suspended, of_other_workflow)] == [("scheduled", 1)] * 2
    assert api.rows("SELECT count(*) FROM triggers") == [(2,)]


@pytest.mark.slow
def test_paused_or_ended_workflow_is_refused(world: Workflows, api: Api) -> None:
    _, key = _backing_off(world, "order")
    api.http.post("/workflows/order/pause").raise_for_status()
    problem(api.http.post("/workflows/order/retry-now"), 409, "workflow_paused")
    api.http.post("/workflows/order/resume").raise_for_status()
    assert _state(world, key) == ("scheduled", 1)
    api.http.post("/workflows/order/terminate").raise_for_status()
    problem(api.http.post("/workflows/order/retry-now"), 409, "workflow_ended")


@pytest.mark.slow
def test_concurrent_pause_is_not_overtaken(world: Workflows, api: Api) -> None:
    workflow, _ = _backing_off(world, "order")
    pause = "SELECT tell_workflow(partition_id, job_id, scheduled_at, 'pause', 'pause', '{}') FROM runs WHERE own IS NULL"
    with pytest.raises(ConflictError, match="is paused"):
        after_commit(api.db, pause, partial(as_api, api.url, retries.retry_now, workflow))


@pytest.mark.slow
def test_another_team_cannot_retry(world: Workflows, api: Api, settings: Settings) -> None:
    workflow, key = _backing_off(world, "order")
    with other_team(api, settings) as other:
        problem(other.http.post(f"/workflows/{workflow}/retry-now"), 404, "not_found")
    assert _state(world, key) == ("scheduled", 1)


@pytest.mark.slow
def test_run_that_is_requested_or_passed_on_wakes_the_nodes(world, database_url) -> None:
    order = world.start("order")
    with connect(database_url) as listener:
        listener.execute("LISTEN tocsin")
        (key,) = world.request(order, activity())
        assert list(listener.notifies(timeout=PATIENCE, stop_after=1))
        world.attempt(
            key, Ending.PASS_ON, reason=Reason.RESUMED, error="unknown", delay=timedelta(seconds=0.1)
        )
        assert list(listener.notifies(timeout=PATIENCE, stop_after=1))
