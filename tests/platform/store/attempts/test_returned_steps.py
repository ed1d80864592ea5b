"""A step that its worker returns unbegun is subject to what has happened since its claim."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from tests.support.simulated_workflows import HOUR, OF_RUN, Workflows, activity
from tocsin.model.status import Reason, Suspension
from tocsin.store.attempts.records import Ending

RETURNED = {"reason": Reason.RESUMED, "error": "not here", "delay": HOUR}


@pytest.fixture
def world(api):
    return Workflows(api)


def is_due(world, key):
    query = f"SELECT fire_at <= now() FROM triggers WHERE {OF_RUN}"
    return [due for (due,) in world.api.rows(query, key.job_id, key.scheduled_at)]


@pytest.mark.parametrize(
    ("hours", "expected", "triggers"),
    [(1, ("scheduled", "handed_over", None), [False]), (-1, ("cancelled", "schedule_to_start", None), [])],
)
def test_activity_has_not_started_and_ends_after_its_limit(world, hours, expected, triggers):
    start_by = (datetime.now(UTC) + hours * HOUR).isoformat()
    (run,) = world.request(world.start("order"), activity(startBy=start_by))
    world.attempt(run, Ending.PASS_ON, **RETURNED)
    assert world.read(run, "status, reason, started_at") == expected
    assert is_due(world, run) == triggers


def test_limit_for_starting_does_not_apply_to_retries(world):
    (run,) = world.request(world.start("order"), activity(startBy=(datetime.now(UTC) - HOUR).isoformat()))
    world.attempt(run, Ending.RETRY, reason=Reason.RAISED, error="down")
    world.attempt(run, Ending.PASS_ON, **RETURNED)
    assert world.read(run, "status, attempt, started_at IS NOT NULL") == ("scheduled", 2, True)


@pytest.mark.parametrize("is_resumed", [False, True])
def test_step_of_a_paused_workflow_is_due_if_the_resume_has_passed_over_it(world, is_resumed):
    (run,) = world.request(world.start("order"), activity())
    world.api.http.post("/workflows/order/pause").raise_for_status()
    lease = world.claim(run)
    if is_resumed:
        world.api.http.post("/workflows/order/resume").raise_for_status()
    world.end(lease, Ending.PASS_ON, suspension=Suspension.PAUSE, **RETURNED)
    assert is_due(world, run) == [is_resumed]
