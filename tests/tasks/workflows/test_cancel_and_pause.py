"""Nothing begins after an accepted cancellation or pause."""

from __future__ import annotations

import pytest

from tests.support.workflows import Incidents
from tocsin.ids import parse_run_id
from tocsin.store.shards import engine_for
from tocsin.store.workflows import messages


def test_workflow_that_was_cancelled_before_its_start_runs_no_code(incidents: Incidents) -> None:
    runs = {
        f"payout-{attempts}": incidents.start("payout", attempts, tag=f"payout-{attempts}")
        for attempts in (1, 3)
    }
    for run in runs.values():
        incidents.post(f"/{run}/cancel")
    incidents.worker()
    for tag, run in runs.items():
        assert (incidents.outcome(run), incidents.ledger(tag).lines()) == ("cancelled on request", [])
        assert incidents.answer(run, "query", "stack") == []


@pytest.mark.slow
def test_workflow_that_was_paused_before_its_start_waits(incidents: Incidents) -> None:
    run = incidents.start("payout")
    incidents.post(f"/{run}/pause")
    incidents.worker()
    incidents.platform.wait(
        lambda: (
            incidents.platform.run(run)["reason"] == "paused" or incidents.count("finished_at IS NOT NULL")
        )
    )
    assert incidents.ledger("payout").lines() == []
    incidents.post(f"/{run}/resume")
    assert incidents.outcome(run) == "wired"


@pytest.mark.gate
@pytest.mark.long
def test_children_that_wait_for_a_permit_do_not_begin_after_a_cancellation(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("limited_children")
    incidents.platform.wait(incidents.ledger("limited_children").lines)
    incidents.post(f"/{run}/cancel")
    incidents.platform.wait(lambda: incidents.count("task_kind = 'workflow' AND status = 'cancelled'") == 6)
    assert incidents.ledger("limited_children").lines() == ["begun"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("attempts", [1, 3])
@pytest.mark.parametrize("request_", ["cancel", "pause"])
def test_next_local_activity_does_not_begin(incidents: Incidents, request_: str, attempts: int) -> None:
    incidents.worker()
    run, ledger = incidents.start("two_steps", attempts), incidents.ledger("two_steps")
    incidents.shop.receiver.wait_for()
    incidents.post(f"/{run}/{request_}")
    incidents.shop.receiver.release()
    if request_ == "pause":
        incidents.wait_for(run, "paused")
        incidents.platform.wait(lambda: not incidents.count("status IN ('queued', 'running')"))
        assert ledger.lines() == ["first"]
        incidents.post(f"/{run}/resume")
    incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    assert ledger.lines() == (["first", "second"] if request_ == "pause" else ["first"])


@pytest.mark.slow
def test_queued_activities_and_children_wait_while_their_workflow_is_paused(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("queued_work")
    incidents.platform.wait(lambda: incidents.count("own IS NOT NULL AND status = 'queued'") == 2)
    incidents.post(f"/{run}/pause")
    incidents.worker(TOCSIN_POOLS="late")
    incidents.platform.wait(
        lambda: incidents.count("error = 'its workflow is paused' OR finished_at IS NOT NULL") == 2
    )
    assert incidents.ledger("queued_work").lines() == []
    incidents.post(f"/{run}/resume")
    assert incidents.outcome(run) == ["queued", "wired"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_detached_child_does_not_miss_a_concurrent_resume(incidents: Incidents, is_cancelled: bool) -> None:
    incidents.worker()
    incidents.wait_for(run := incidents.start("starts_late_child", tag="order"))
    incidents.post("/order/pause")
    incidents.wait_for(run, "paused")
    with engine_for(incidents.platform.database_url).begin() as resume:
        messages.resume(resume, parse_run_id(run))
        if is_cancelled:
            messages.cancel(resume, parse_run_id(run), None)
        incidents.worker(TOCSIN_POOLS="late")
        incidents.platform.wait(
            lambda: (
                incidents.count("error = 'its workflow is paused'")
                or incidents.count(
                    "wait_event_type = 'Lock' AND datname = current_database()", "pg_stat_activity"
                )
            )
        )
    incidents.platform.wait(lambda: incidents.ledger("order").lines() == ["wired"])


@pytest.mark.gate
@pytest.mark.long
def test_paused_workflow_leaves_shared_permits_to_others(incidents: Incidents) -> None:
    incidents.worker()
    paused = incidents.start("limited_work", 3, tag="paused")
    incidents.platform.wait(lambda: incidents.count("own IS NOT NULL AND status = 'queued'"))
    incidents.post("/paused/pause")
    other = incidents.start("limited_work", 1, tag="other")
    incidents.worker(TOCSIN_POOLS="late")
    assert (incidents.outcome(other), incidents.ledger("paused").lines()) == (["paid"], [])
    incidents.post("/paused/resume")
    assert incidents.outcome(paused) == ["paid"] * 3
    assert incidents.count("attempt <> 1") == 0


@pytest.mark.gate
@pytest.mark.long
def test_queued_activity_does_not_begin_before_its_workflow_has_read_a_cancellation(
    incidents: Incidents,
) -> None:
    worker = incidents.worker()
    run = incidents.start("queued_work")
    incidents.platform.wait(lambda: incidents.count("own IS NOT NULL AND status = 'queued'") == 2)
    worker.stop()
    incidents.post(f"/{run}/cancel")
    incidents.worker(TOCSIN_POOLS="late")
    incidents.platform.wait(
        lambda: incidents.count("error LIKE '%%being cancelled' OR finished_at IS NOT NULL") == 2
    )
    incidents.worker()
    incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    assert incidents.ledger("queued_work").lines() == []


@pytest.mark.slow
def test_repeated_cancellation_does_not_interrupt_the_cleanup(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("saga")
    incidents.wait_for(run)
    incidents.post(f"/{run}/cancel")
    incidents.shop.receiver.wait_for()
    incidents.post(f"/{run}/cancel")
    incidents.answer(run, "query", "stack")  # answered after the cancellation is read
    incidents.shop.receiver.release()
    assert incidents.outcome(run) == "cancelled on request"
    assert incidents.ledger("saga").lines() == ["release stock", "refund"]


@pytest.mark.slow
@pytest.mark.layouts("command")  # checks its advice
def test_workflow_with_an_unknown_name_can_be_cancelled(incidents: Incidents) -> None:
    cancelled, waiting = incidents.start("payuot"), incidents.start("payuot", tag="other")
    incidents.post(f"/{cancelled}/cancel")
    incidents.worker()
    assert incidents.outcome(cancelled) == "cancelled on request"
    # The run has its error only between two attempts to pass it on.
    error = incidents.platform.wait(lambda: incidents.platform.run(waiting)["error"])
    assert "did you mean workflows.incidents.payout?" in error
    incidents.post(f"/{waiting}/cancel")
    assert incidents.outcome(waiting) == "cancelled on request"


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("end", ["signal", "cancel", "terminate"])
def test_signal_without_a_handler_stays_unhandled_after_the_end(incidents: Incidents, end: str) -> None:
    incidents.worker()
    run = incidents.start("signalled_transfer")
    incidents.ledger("signalled_transfer").fix()

    def states() -> dict[str, str]:
        messages = incidents.platform.client.get(f"/workflows/{run}/description").json()["messages"]
        return {message["name"]: message["state"] for message in messages}

    incidents.post(f"/{run}/signal", name="typo")
    incidents.platform.wait(lambda: states() == {"typo": "unhandled"})
    incidents.post(f"/{run}/{end}", **{"name": "proceed"} if end == "signal" else {})
    incidents.outcome(run)
    assert states() == {"typo": "unhandled"} | ({"proceed": "received"} if end == "signal" else {})
