"""A reset finds the cause of a failure, wherever it is in the history, and repeats no finished work."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import pytest

from tests.support.workflows import Incidents

TRANSFERS = [f"{what}{name}" for what in ("credit", "debit") for name in "ABC"]


def _fail(incidents: Incidents, name: str, *args: Any, **fields: Any) -> str:
    """Let a workflow fail, correct it, and return the run that failed."""
    run = incidents.start(name, *args, **fields)
    assert incidents.platform.wait_for_end(run)["status"] == "failed"
    incidents.ledger(name).fix()
    return run


def _repair(incidents: Incidents, workflow: str) -> Any:
    return incidents.outcome(incidents.post(f"/{workflow}/reset")["runId"])


@pytest.mark.ci_cases(
    "refused_argument-shipped-effects8",
    "child_under_finally-credit-effects2",
    "times_out-available-effects6",
    "wrong_argument_of_child-shipped-effects7",
)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "result", "effects"),
    [
        ("wrong_argument", "shipped", ["charge"]),
        ("bug_under_finally", "credit", ["credit", "debit", "unlock"]),
        ("child_under_finally", "credit", ["credit", "debit", "unlock"]),
        ("three_children", TRANSFERS[:3], TRANSFERS),
        ("failing_side_effect", "read", ["charge"]),
        ("mail_on_both_paths", "mail", ["credit", "debit", "mail", "mail"]),
        ("times_out", "available", ["charge"]),
        ("wrong_argument_of_child", "shipped", []),
        ("refused_argument", "shipped", ["charge"]),
    ],
)
def test_single_reset_continues_after_the_cause(
    incidents: Incidents, name: str, result: Any, effects: list[str]
) -> None:
    incidents.worker()
    new = incidents.post(f"/{_fail(incidents, name)}/reset")["runId"]
    assert incidents.outcome(new) == result
    assert sorted(incidents.ledger(name).lines()) == effects
    assert incidents.answer(new, "query", "stack") == []  # the new history can be replayed


@pytest.mark.slow
def test_reset_before_the_correction_loses_nothing(incidents: Incidents) -> None:
    incidents.worker()
    incidents.outcome(incidents.start("child_under_finally", tag="order"))
    assert "KeyError" in _repair(incidents, "order")
    incidents.ledger("order").fix()
    assert _repair(incidents, "order") == "credit"
    assert incidents.ledger("order").lines() == ["debit", "unlock", "credit"]


@pytest.mark.slow
@pytest.mark.gate
def test_failure_after_the_end_of_its_gather_stays_a_cause_when_a_signal_arrives(
    incidents: Incidents,
) -> None:
    incidents.worker()
    run = incidents.start("outlives_its_gather", tag="order")
    for error, signal in (("the bank is down", "send"), ("two letters", "proceed")):
        incidents.platform.wait(
            lambda error=error: error in incidents.platform.client.get("/workflows/order/history").text
        )
        incidents.post("/order/signal", name=signal)
    assert "the bank is down" in incidents.outcome(run)
    incidents.ledger("order").fix()
    assert _repair(incidents, "order") is None
    assert incidents.ledger("order").lines() == ["checked"]


def _start_parcel(incidents: Incidents, name: str) -> str:
    incidents.worker()
    run = incidents.start(name, tag="order")
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_events") == 2)
    return run


def _assert_parcel_is_repaired(incidents: Incidents) -> None:
    incidents.ledger("order").fix()
    new = incidents.post("/order/reset")["runId"]
    is_stuck = "error LIKE '%does not match its history%'"
    incidents.platform.wait(lambda: incidents.count(is_stuck) or incidents.platform.run(new)["finishedAt"])
    assert not incidents.count(is_stuck)
    assert incidents.outcome(new) == "carrier for DE"
    assert incidents.ledger("order").lines() == ["pack", "label"]


@pytest.mark.slow
def test_correction_may_change_a_call_in_progress_of_a_live_workflow(incidents: Incidents) -> None:
    _start_parcel(incidents, "parcel")
    _assert_parcel_is_repaired(incidents)


@pytest.mark.slow
def test_correction_may_change_a_call_in_progress_of_a_child_that_has_not_failed(
    incidents: Incidents,
) -> None:
    run = _start_parcel(incidents, "fails_during_its_child")
    incidents.post("/order/signal", name="proceed")
    assert "KeyError" in incidents.outcome(run)
    _assert_parcel_is_repaired(incidents)


@pytest.mark.slow
def test_activity_is_tried_again_with_its_key_after_an_outage(incidents: Incidents) -> None:
    incidents.worker()
    assert _repair(incidents, _fail(incidents, "outage")) == "booked"
    charge, *calls = incidents.ledger("outage").lines()
    assert (charge, len(calls), len(set(calls))) == ("charge", 3, 1)
    spans = incidents.platform.client.get("/workflows/outage/timeline").json()["items"]
    assert [span["kind"] for span in spans].count("activity") == 2


@pytest.mark.slow
def test_activity_with_one_attempt_is_not_tried_again(incidents: Incidents) -> None:
    incidents.worker()
    _fail(incidents, "outage", 1)
    assert [
        "the bank is down (the reset has not repeated it" in _repair(incidents, "outage") for _ in range(2)
    ] == [True, True]
    assert len(incidents.ledger("outage").lines()) == 2


def _reset_and_let_fail(incidents: Incidents, workflow: str) -> Any:
    """Reset a waiting workflow, so that its history is a copy, and return the error with which it continues."""
    run = incidents.post(f"/{workflow}/reset")["runId"]
    incidents.post(f"/{workflow}/signal", name="proceed")
    return incidents.outcome(run)


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(("attempts", "result", "calls"), [(2, "booked", 3), (1, "the bank is down", 1)])
def test_failure_in_an_earlier_run_is_repaired_by_its_retry_policy(
    incidents: Incidents, attempts: int, result: str, calls: int
) -> None:
    incidents.worker()
    assert "KeyError" in incidents.outcome(incidents.start("reads_failure_later", attempts, tag="order"))
    incidents.ledger("order-code").fix()
    incidents.post("/order/reset")
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_events"))
    assert "the bank is down" in _reset_and_let_fail(incidents, "order")
    incidents.ledger("order").fix()
    assert result in _repair(incidents, "order")
    lines = incidents.ledger("order").lines()
    assert (len(lines), len(set(lines))) == (calls, 1)


@pytest.mark.long
def test_activity_with_one_attempt_that_timed_out_in_an_earlier_run_is_not_tried_again(
    incidents: Incidents,
) -> None:
    incidents.worker()
    incidents.start("reads_timeout_later", tag="order")
    incidents.platform.wait(lambda: incidents.count("kind = 'dropped'", "workflow_events"))
    incidents.post("/order/signal", name="other")  # a reset copies only the steps before the last one
    incidents.platform.wait(lambda: incidents.count("kind = 'signal'", "workflow_events"))
    assert "scheduleToClose" in _reset_and_let_fail(incidents, "order")
    assert "it may have taken effect" in _repair(incidents, "order")
    assert incidents.ledger("order").lines() == ["charge"]


@pytest.mark.gate
@pytest.mark.long
def test_activity_that_was_cancelled_by_the_failure_is_executed_again(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("times_out_under_finally", tag="order")
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_events"))
    incidents.post("/order/signal", name="proceed")
    assert "TimeoutError" in incidents.outcome(run)
    incidents.ledger("order").fix()
    assert _repair(incidents, "order") == "available"


@pytest.mark.slow
def test_failure_that_a_fallback_has_replaced_is_not_tried_again(incidents: Incidents) -> None:
    incidents.worker()
    assert _repair(incidents, _fail(incidents, "bug_after_fallback")) == "paid"
    assert [line.split()[0] for line in incidents.ledger("bug_after_fallback").lines()] == [
        "bank",
        "bank",
        "invoice",
    ]


@pytest.mark.slow
def test_fallback_that_has_failed_is_continued_instead_of_the_call_before_it(incidents: Incidents) -> None:
    incidents.worker()
    assert _repair(incidents, _fail(incidents, "failing_fallback")) == "credit"
    assert [line.split()[0] for line in incidents.ledger("failing_fallback").lines()] == [
        "bank",
        "bank",
        "debit",
        "credit",
    ]


@pytest.mark.long
def test_task_that_was_in_its_finally_block_is_repaired_as_well(incidents: Incidents) -> None:
    incidents.worker()
    run = _fail(incidents, "branches_with_cleanup")
    incidents.shop.receiver.release()
    assert _repair(incidents, run) is None
    assert set(incidents.ledger("branches_with_cleanup").lines()) == {"A", "B", "unlockB"}


@pytest.mark.slow
def test_cleanup_with_the_time_in_its_arguments_is_not_repeated(incidents: Incidents) -> None:
    incidents.worker()
    assert _repair(incidents, _fail(incidents, "fee_with_the_time")) == "credit"
    lines = incidents.ledger("fee_with_the_time").lines()
    assert [line.split()[0] for line in lines] == ["debit", "fee", "credit"]


@pytest.mark.slow
def test_cancelled_workflow_is_not_repaired(incidents: Incidents) -> None:
    incidents.worker()
    incidents.wait_for(run := incidents.start("wallet"))
    incidents.post("/wallet/cancel")
    incidents.outcome(run)
    assert incidents.post("/wallet/reset")["code"] == "no_reset_point"


@pytest.mark.slow
def test_other_tasks_keep_a_time_that_they_got_from_the_failure(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("stamps_meanwhile", tag="order")
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_events"))
    incidents.wait_for(run)
    incidents.post("/order/pause")
    incidents.post("/order/signal", name="proceed")
    # A message can be older than the result of a local activity that the code has received before it.
    incidents.platform.database.execute("UPDATE workflow_inbox SET at = at - interval '1 hour'")
    incidents.post("/order/resume")
    incidents.outcome(run)
    incidents.ledger("order").fix()
    assert _repair(incidents, "order") is None
    assert [line.split()[0] for line in incidents.ledger("order").lines()] == ["pay", "checked"]


@pytest.mark.slow
@pytest.mark.layouts("command")  # needs other kinds of tasks
def test_http_task_keeps_its_idempotency_key(incidents: Incidents) -> None:
    incidents.worker()
    _repair(incidents, _fail(incidents, "calls_over_http", f"{incidents.shop.receiver.url}/status/400"))
    keys = [request.key for request in incidents.shop.receiver.requests()]
    assert len(keys) > 1
    assert len(set(keys)) == 1


@pytest.mark.gate
@pytest.mark.long
def test_finished_work_with_other_arguments_stops_the_repair(incidents: Incidents) -> None:
    incidents.worker()
    for name in ("changed_amount", "batch_with_new_ids"):
        _fail(incidents, name)
        for _ in range(2):
            assert "may repeat the finished call" in _repair(incidents, name)
        assert sum(line.startswith("pay") for line in incidents.ledger(name).lines()) == 1


@pytest.mark.slow
def test_detached_child_is_reset_separately_and_keeps_its_id(incidents: Incidents) -> None:
    incidents.worker()
    child = incidents.outcome(incidents.start("starts_detached", tag="order"))
    assert "KeyError" in incidents.outcome(child)
    assert "KeyError" in _repair(incidents, "order%2Fcart")
    incidents.ledger("order").fix()
    assert _repair(incidents, "order%2F1") == "credit"
    assert incidents.platform.client.get("/workflows/order%2Fcart").json()["status"] == "succeeded"
    assert incidents.post(f"/{child}/reset")["code"] == "workflow_id_taken"
    assert incidents.ledger("order").lines() == ["debit", "credit"]


@pytest.mark.gate
@pytest.mark.long
def test_repaired_parent_finds_its_running_detached_child(incidents: Incidents) -> None:
    incidents.worker()
    assert incidents.outcome(_repair(incidents, _fail(incidents, "starts_detached", True))) == 0
    by_id, by_number = (
        incidents.platform.client.get(f"/workflows/starts_detached%2F{id_}") for id_ in ("cart", 1)
    )
    assert by_id.json()["runId"] == by_number.json()["runId"]


@pytest.mark.slow
def test_run_is_continued_only_once(incidents: Incidents) -> None:
    incidents.worker()
    run = _fail(incidents, "transfer")
    with ThreadPoolExecutor(4) as pool:
        responses = list(pool.map(lambda _: incidents.post(f"/{run}/reset"), range(4)))
    (new,) = (response["runId"] for response in responses if "runId" in response)
    assert incidents.outcome(new) == "credit"
    responses.append(incidents.post(f"/{run}/reset"))
    assert sum(new in response.get("detail", "") for response in responses) == 4
    assert incidents.ledger("transfer").lines() == ["debit", "credit"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_child_keeps_the_work_that_it_did_between_two_resets(incidents: Incidents) -> None:
    incidents.worker()
    incidents.start("reports_later", tag="order")
    has_waiting_child = "own IS NOT NULL AND reason = 'sleeping'"
    incidents.platform.wait(lambda: incidents.count(has_waiting_child))
    incidents.post("/order/reset")
    incidents.platform.wait(lambda: incidents.count(has_waiting_child))
    assert "code" not in incidents.post("/order%2Fpart/signal", name="proceed")
    incidents.platform.wait(lambda: incidents.count("kind = 'child_ended'", "workflow_events"))
    third = incidents.post("/order/reset")["runId"]
    incidents.post("/order/signal", name="proceed")
    assert "KeyError" in incidents.outcome(third)
    incidents.ledger("order").fix()
    last = incidents.post("/order/reset")["runId"]
    incidents.platform.wait(
        lambda: incidents.count(has_waiting_child) or incidents.platform.run(last)["finishedAt"]
    )
    assert incidents.count(has_waiting_child) == 0, "the child has lost its signal and its debit"
    assert incidents.ledger("order").lines() == ["debit", "credit"]


@pytest.mark.slow
def test_reset_is_refused_while_the_id_has_a_live_run(incidents: Incidents) -> None:
    incidents.worker()
    old, live = _fail(incidents, "transfer"), incidents.start("wallet", tag="transfer")
    refused = incidents.post(f"/{old}/reset")
    assert (refused["code"], live in refused["detail"]) == ("workflow_id_taken", True)


@pytest.mark.slow
def test_corrected_code_has_the_present_time_the_new_run_and_the_deadline(incidents: Incidents) -> None:
    incidents.worker()
    old = _fail(incidents, "reads_the_time", timeoutSec=3600)
    before = incidents.platform.now()
    new = incidents.post(f"/{old}/reset")["runId"]
    now, run_id = incidents.outcome(new)
    assert (datetime.fromisoformat(now) > before, run_id) == (True, new)
    events = incidents.platform.client.get(f"/workflows/{new}/history").json()["items"]
    started, reset = (event["data"]["deadline"] for event in events if event["kind"] in ("started", "reset"))
    assert reset == started


@pytest.mark.slow
def test_time_limits_begin_again(incidents: Incidents) -> None:
    incidents.worker()
    old = _fail(incidents, "outage")
    before = incidents.platform.now()
    incidents.outcome(new := incidents.post(f"/{old}/reset")["runId"])
    events = incidents.platform.client.get(f"/workflows/{new}/history").json()["items"]
    ((fires_at,),) = (event["data"]["timers"].values() for event in events if event["kind"] == "reset")
    assert (datetime.fromisoformat(fires_at) - before).total_seconds() > 3600


@pytest.mark.slow
def test_reset_to_an_input_delivers_later_updates_in_order(incidents: Incidents) -> None:
    incidents.worker()
    incidents.wait_for(incidents.start("wallet"))
    incidents.post("/wallet/signal", name="add", args=[3])
    assert incidents.answer("wallet", "update", "deposit", 50, id="first") == 53
    incidents.post("/wallet/signal", name="add", args=[100])
    new = incidents.post("/wallet/reset", event=2)["runId"]
    assert incidents.answer("wallet", "update", "deposit", 50, id="first") == 53
    incidents.post("/wallet/signal", name="close")
    assert incidents.outcome(new) == 153
