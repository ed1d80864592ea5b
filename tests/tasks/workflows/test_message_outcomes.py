"""Messages keep their outcomes, and a bad one blocks nothing."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.workflows import Incidents
from tocsin.workflows.codec import Values
from workflows.incidents import ThreadCodec, codec

WITH_CODEC = {"TOCSIN_WORKFLOW_CODEC": "workflows.incidents:codec"}


@pytest.mark.slow
def test_update_results_outlive_their_chapters(incidents: Incidents) -> None:
    incidents.worker()
    incidents.start("counter")
    assert incidents.answer("counter", "update", "add", id="first") == 1
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda _: incidents.answer("counter", "update", "add"), range(40)))
    assert sorted(answers) == list(range(2, 42))
    assert incidents.platform.client.get("/workflows/counter/history").json()["items"][0]["number"] > 100
    assert incidents.answer("counter", "update", "add", id="first") == 1
    incidents.post("/counter/terminate")
    assert incidents.answer("counter", "update", "add", id="first") == 1


@pytest.mark.slow
def test_caller_of_an_update_gets_its_result_from_the_run_after_a_reset(incidents: Incidents) -> None:
    incidents.worker()
    run = incidents.start("wallet")
    incidents.wait_for(run)
    incidents.post("/wallet/pause")
    answer_id = incidents.post("/wallet/update", name="deposit", args=[5])["answerId"]
    incidents.post("/wallet/reset")
    reply = incidents.platform.client.get(f"/workflows/{run}/answers/{answer_id}", params={"waitSec": 20})
    assert reply.json() == {"come": True, "result": 5, "error": None}


@pytest.mark.long
def test_update_that_a_repair_will_deliver_is_not_sent_again(incidents: Incidents) -> None:
    worker = incidents.worker()
    incidents.wait_for(run := incidents.start("fails_before_its_next_chapter", tag="order"))
    assert incidents.answer("order", "update", "add", id="first") == 1
    incidents.outcome(run)
    worker.stop()
    incidents.ledger("order").fix()
    incidents.post("/order/reset")
    incidents.post("/order/update", name="add", id="first")
    incidents.worker()
    assert incidents.answer("order", "update", "add", id="second") == 2


@pytest.mark.gate
@pytest.mark.long
def test_query_or_validator_that_loops_gets_an_error(incidents: Incidents) -> None:
    worker = incidents.worker()
    run = incidents.start("wallet")
    assert incidents.answer(run, "query", "pages", 0) == "the query pages did not return"
    assert incidents.answer(run, "update", "deposit", -1) == "the validator of deposit did not return"
    assert incidents.answer(run, "update", "deposit", 5) == 5
    assert "while count * size < 10" in worker.text() or "count += 1" in worker.text()


@pytest.mark.gate
@pytest.mark.long
def test_child_that_was_just_started_receives_a_signal(incidents: Incidents) -> None:
    incidents.worker()
    assert incidents.outcome(incidents.start("signals_its_child")) == "sent"


@pytest.mark.gate
@pytest.mark.long
def test_every_attempt_receives_the_signal_of_the_start(incidents: Incidents) -> None:
    incidents.worker()
    options = {
        "signal": {"name": "proceed"},
        "retryPolicy": {"maxAttempts": 2, "initial": "0s"},
        "timeoutSec": 60,
    }
    assert incidents.outcome(incidents.start("needs_the_signal_of_its_start", **options)) == "second attempt"


@pytest.mark.slow
def test_permanent_error_of_a_child_reaches_its_parent_with_details(incidents: Incidents) -> None:
    incidents.worker()
    assert incidents.outcome(incidents.start("asks_child")) == [
        "permanent",
        "PermanentError",
        {"missing": 250},
    ]


@pytest.mark.slow
def test_worker_without_the_codec_passes_the_workflow_on(incidents: Incidents) -> None:
    plain_worker = incidents.worker()
    run = incidents.start("greet", Values(codec).seal({"name": "Ada"}), signal={"name": "proceed"})
    incidents.platform.wait(lambda: incidents.count("error LIKE '%%no codec%%' OR finished_at IS NOT NULL"))
    plain_worker.stop()
    incidents.worker(**WITH_CODEC)
    assert Values(codec).open(incidents.outcome(run)) == "hello Ada"
    assert "executor" not in " ".join(incidents.ledger("codec").lines())


@pytest.mark.gate
@pytest.mark.long
def test_message_with_another_key_is_refused_by_name(incidents: Incidents) -> None:
    incidents.worker(**WITH_CODEC)
    unreadable = Values(ThreadCodec(b"b")).seal(5)
    runs = [incidents.start("wallet", tag=tag) for tag in ("continues", "cancelled")]
    for run in runs:
        incidents.wait_for(run)
        incidents.post(f"/{run}/signal", name="add", args=[unreadable])
    incidents.post("/cancelled/cancel")
    assert incidents.outcome(runs[1]) == "cancelled on request"
    assert "the update deposit cannot be read" in incidents.answer(
        "continues", "update", "deposit", unreadable
    )
    incidents.post("/continues/signal", name="close")
    assert Values(codec).open(incidents.outcome(runs[0])) == 0
    assert (
        incidents.count(
            "kind = 'refused' AND data ->> 'error' LIKE 'the signal add cannot%%'", "workflow_events"
        )
        == 2
    )


def _problem_code(response: dict) -> str:
    return response["errors"][0]["code"]


@pytest.mark.long
def test_id_of_an_update_with_another_name_is_refused(incidents: Incidents) -> None:
    incidents.start("counter")
    incidents.post("/counter/update", name="add", id="first")
    assert _problem_code(incidents.post("/counter/update", name="remove", id="first")) == "update_id_reused"
    incidents.worker()
    for count in range(2, 6):  # until its chapter has been removed
        assert incidents.answer("counter", "update", "add", id="first") == 1
        assert (
            _problem_code(incidents.post("/counter/update", name="remove", id="first")) == "update_id_reused"
        )
        assert incidents.answer("counter", "update", "add") == count


@pytest.mark.long
def test_update_of_a_failed_attempt_does_not_report_success_again(incidents: Incidents) -> None:
    incidents.worker()
    incidents.start(
        "fails_before_its_next_chapter", tag="order", retryPolicy={"maxAttempts": 2, "initial": "0s"}
    )
    refusal = incidents.answer("order", "update", "remove", id="refused")
    assert incidents.answer("order", "update", "add", id="undone") == 1
    incidents.platform.wait(lambda: incidents.count("kind = 'continued'", "workflow_events"))
    incidents.ledger("order").fix()
    for count in range(1, 5):  # until its chapter has been removed
        assert _problem_code(incidents.post("/order/update", name="add", id="undone")) == "update_undone"
        assert incidents.answer("order", "update", "remove", id="refused") == refusal
        assert incidents.answer("order", "update", "add", id=str(count)) == count
        assert incidents.answer("order", "update", "add", id="1") == 1
    assert not incidents.count("kind = 'failed'", "workflow_events")
