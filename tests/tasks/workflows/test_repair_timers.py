"""A repair keeps the times of the waits before the failure, also if an older activity is still in progress."""

from __future__ import annotations

import pytest

from tests.support.workflows import Incidents

pytestmark = pytest.mark.slow


def _wait_for_results(incidents: Incidents, count: int) -> None:
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_events") == count)


def _wakes_at(incidents: Incidents, run: str) -> str:
    incidents.wait_for(run)
    return incidents.platform.client.get(f"/workflows/{run}/description").json()["wakesAt"]


def _approve_too_late(incidents: Incidents) -> str:
    incidents.worker()
    run = incidents.start("late_approval", tag="order")
    _wait_for_results(incidents, 1)
    incidents.post("/order/signal", name="approve")
    incidents.platform.wait(lambda: incidents.count("kind = 'signal'", "workflow_events"))
    return run


@pytest.mark.gate
@pytest.mark.long
def test_expired_limit_of_a_live_workflow_stays_expired_if_the_code_lengthens_it(
    incidents: Incidents,
) -> None:
    _approve_too_late(incidents)
    incidents.ledger("order").fix()
    new = incidents.post("/order/reset")["runId"]
    incidents.post("/order/signal", name="proceed")
    assert incidents.outcome(new) == "available"
    assert incidents.ledger("order").lines() == ["refund"]


def test_limit_that_expired_before_the_failure_stays_expired_if_the_code_lengthens_it(
    incidents: Incidents,
) -> None:
    run = _approve_too_late(incidents)
    incidents.post("/order/signal", name="proceed")
    assert "KeyError" in incidents.outcome(run)
    incidents.ledger("order").fix()
    assert incidents.outcome(incidents.post("/order/reset")["runId"]) == "available"
    assert incidents.ledger("order").lines() == ["refund"]


def test_sleeps_that_have_begun_keep_their_lengths(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("reminders", tag="order")
    _wait_for_results(incidents, 1)
    wakes_at = _wakes_at(incidents, run)
    assert wakes_at
    incidents.ledger("order").fix()
    assert _wakes_at(incidents, incidents.post("/order/reset")["runId"]) == wakes_at


def test_correction_may_lengthen_the_wait_at_whose_end_the_code_has_raised(incidents: Incidents) -> None:
    incidents.worker()
    assert "InvalidStateError" in incidents.outcome(incidents.start("impatient", tag="order"))
    incidents.ledger("order").fix()
    assert incidents.outcome(incidents.post("/order/reset")["runId"]) == "available"


@pytest.mark.gate
@pytest.mark.long
def test_limit_that_a_repair_has_begun_again_keeps_its_time_in_the_next_reset(incidents: Incidents) -> None:
    incidents.worker()
    assert "KeyError" in incidents.outcome(incidents.start("bug_under_a_limit", tag="order"))
    incidents.ledger("order").fix()
    wakes_at = _wakes_at(incidents, incidents.post("/order/reset")["runId"])
    assert wakes_at
    assert _wakes_at(incidents, incidents.post("/order/reset")["runId"]) == wakes_at
