"""A repair stops before a call that may repeat finished work, and continues with the operator's consent."""

from __future__ import annotations

import re
import shlex
from datetime import timedelta

import pytest

from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE
from tocsin import Client
from tocsin.workflows.engine.repetitions import STOP_GRACE

pytestmark = pytest.mark.slow

APP = {"TOCSIN_WORKFLOWS": "workflows.stops"}
SEND = "workflows.stops.send"


def fail(incidents, tag, function, *args, **fields):
    """Let a workflow fail, and end the outage."""
    body = {"workflow": f"workflows.stops.{function}", "id": tag, "args": [tag, *args], **fields}
    assert incidents.platform.wait_for_end(incidents.post("", **body)["runId"])["status"] == "failed"
    incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    incidents.ledger(tag).fix()


def repair(incidents, tag, **body):
    outcome = incidents.outcome(incidents.post(f"/{tag}/reset", **body)["runId"])
    incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL"))
    return outcome


def test_stop_shows_both_calls_and_the_command_that_continues(incidents):
    incidents.worker(**APP)
    env = {"TOCSIN_API_URL": str(incidents.platform.client.base_url)}
    fail(incidents, "order 7", "summary")
    code, run_id, messages = tocsin("workflow", "reset", "order 7", **env)
    error = incidents.outcome(run_id.strip())
    assert (
        f"before {SEND}('order 7', ['receipt0', 'receipt1']), which may repeat the finished call "
        f"{SEND}('order 7', ['receipt1'])"
    ) in error
    assert code == (error in messages)  # on a busy machine, the command does not see the end
    assert incidents.answer(run_id.strip(), "query", "count") == 2
    assert incidents.ledger("order 7").lines() == ["receipt1"]

    code, run_id, messages = tocsin(*shlex.split(re.search("with: tocsin (.*)", error)[1]), **env)
    assert (code, f"repeats {SEND} if the arguments have changed" in messages) == (0, True)
    assert incidents.outcome(run_id.strip()) is None
    assert incidents.ledger("order 7").lines() == ["receipt1", "receipt0,receipt1"]


@pytest.mark.gate
@pytest.mark.long
def test_stop_with_long_arguments_keeps_its_whole_command(incidents):
    incidents.worker(**APP)
    fail(incidents, tag := "order-" + "7" * 150, "summary")
    assert repair(incidents, tag).endswith(f"tocsin workflow reset {tag} --repeat {SEND}")


def test_call_with_one_attempt_runs_again_only_by_its_name(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "summary")
    with Client(str(incidents.platform.client.base_url)) as client:
        failed = client.workflow("order")
        assert [calls.name for calls in failed.preview_reset(repeat_failed=True).finished_calls] == [SEND]
        stopped = failed.reset(repeat_failed=True)
        assert stopped.wait(PATIENCE).status == "failed"
        assert [calls.name for calls in stopped.preview_reset().withheld_calls] == [SEND]
        assert incidents.ledger("order").lines() == ["receipt1"]
        assert stopped.reset(repeat=[SEND]).wait(PATIENCE).status == "succeeded"
    assert incidents.post("/order/reset", event=2, repeat=[SEND])["status"] == 422


@pytest.mark.gate
@pytest.mark.long
def test_no_code_sees_a_stop_and_no_end_hides_it(incidents):
    incidents.worker(**APP)
    for shape in ("compensated", "with_handle", "detached", "detached_before_next_chapter"):
        fail(incidents, shape, "summary", shape, retryPolicy={"maxAttempts": 1})
        incidents.ledger(f"{shape}-next").fix()
        error = repair(incidents, shape)
        assert "the repair stopped" in error, shape
        assert incidents.ledger(shape).lines() == ["receipt1"], shape
        assert repair(incidents, shape, repeat=[error.split()[-1]]) is None, shape
        assert incidents.ledger(shape).lines() == ["receipt1", "receipt0,receipt1"], shape


@pytest.mark.gate
@pytest.mark.long
def test_stop_of_a_child_stops_its_parent(sharded_incidents):
    incidents = sharded_incidents
    incidents.worker(**APP)
    for has_own_id in (False, True):
        fail(incidents, tag := f"order-{has_own_id}", "parent", has_own_id)
        error = repair(incidents, tag)
        assert error.startswith("the repair stopped in the child workflows.stops.summary before")
        assert error.endswith(f"tocsin workflow reset {tag} --repeat {SEND}")
        assert repair(incidents, tag, repeat=[SEND]) is None
        assert incidents.ledger(tag).lines() == ["receipt1", "alert", "receipt0,receipt1"]


@pytest.mark.gate
@pytest.mark.long
def test_stop_waits_for_a_call_in_progress_also_on_another_worker(incidents):
    first_worker = incidents.worker(**APP)
    fail(incidents, "order", "summary", "next_to_other_work")
    run_id = incidents.post("/order/reset")["runId"]
    incidents.platform.wait(lambda: "held" in incidents.ledger("order").lines())
    incidents.wait_for(run_id)
    description = incidents.platform.client.get("/workflows/order/description").json()
    assert description["wakesAt"] < (incidents.platform.now() + STOP_GRACE + timedelta(seconds=1)).isoformat()
    assert "the repair stopped" in incidents.platform.run(run_id)["error"]
    first_worker.stop()
    incidents.shop.receiver.release()
    incidents.worker(**APP)
    assert "the repair stopped" in incidents.outcome(run_id)
    assert incidents.count("task_kind = 'activity' AND status = 'cancelled'") == 0
    assert "receipt0,receipt1" not in incidents.ledger("order").lines()


@pytest.mark.gate
@pytest.mark.long
def test_repair_is_guarded_after_a_wait_and_shows_no_encrypted_value(incidents):
    env = APP | {"TOCSIN_WORKFLOW_CODEC": "workflows.shop:codec"}
    first_worker = incidents.worker(**env)
    fail(incidents, "order", "summary", "after_approval")
    run_id = incidents.post("/order/reset")["runId"]
    incidents.platform.wait(lambda: incidents.count("data ? 'result'", "workflow_events") >= 4)
    incidents.wait_for(run_id)
    first_worker.stop()
    incidents.worker(**env)
    incidents.post("/order/signal", name="proceed")
    assert f"before {SEND}(<str>, <list>)" in incidents.outcome(run_id)
    assert incidents.count("data::text LIKE '%receipt%'", "workflow_events") == 0


@pytest.mark.long
@pytest.mark.gate
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_one_rehearsal_serves_all_failed_items_of_a_loop(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "long_loop", 200)
    starts = len(incidents.ledger("order-starts").lines())
    assert repair(incidents, "order") is None
    assert sorted(incidents.ledger("order").lines()) == sorted(f"receipt{item}" for item in range(200))
    assert len(incidents.ledger("order-starts").lines()) - starts < 10


def test_new_work_gets_no_random_id_of_finished_work_also_in_a_second_repair(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "with_identifiers")
    assert "items were skipped" in repair(incidents, "order", repeatFailed=True)
    incidents.ledger("order-code").fix()
    assert repair(incidents, "order", repeatFailed=True) is None
    items, identifiers = zip(*(line.split(",") for line in incidents.ledger("order").lines()), strict=True)
    assert (sorted(items), len(set(identifiers))) == (["0", "1", "2", "3"], 4)


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("wait", ["call", "sleep"])
def test_option_for_failed_calls_repeats_no_call_after_an_earlier_reading_of_the_time(incidents, wait):
    incidents.worker(**APP)
    fail(incidents, "order", "with_early_references", wait)
    error = repair(incidents, "order", repeatFailed=True)
    assert incidents.ledger("order").lines().count("1") == 1
    assert error.endswith("--repeat workflows.stops.pay_checked")


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("has_failed", [False, True])
def test_new_item_does_not_take_over_the_uuid_of_an_item_that_the_code_leaves_out(incidents, has_failed):
    incidents.worker(**APP)
    fail(incidents, "order", "tickets", has_failed)
    functions = [f"workflows.stops.{name}_ticket" for name in ("open", "close")]
    assert repair(incidents, "order", repeatFailed=True, repeat=functions) is None
    actions, tickets = zip(*(line.split(",") for line in incidents.ledger("order").lines()), strict=True)
    assert (actions, len(set(tickets))) == (("open", "close") * 2, 2)


def test_finished_items_keep_their_numbers_and_random_ids(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "invoices")
    result = repair(incidents, "order")
    rows = [line.split(",") for line in incidents.ledger("order").lines()]
    assert [row[:2] for row in rows] == [["1", "1"], ["3", "2"], ["0", "3"], ["2", "4"]]
    assert result == {item: [number, identifier.upper()] for item, number, identifier in rows}


def test_finished_item_keeps_its_number_after_a_repair_that_has_not_reached_it(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "invoices_after_summary")
    assert "the repair stopped" in repair(incidents, "order")
    assert repair(incidents, "order", repeatFailed=True, repeat=["workflows.incidents.do"]) is None
    rows = [line.split(",") for line in incidents.ledger("order").lines()]
    assert [row[:2] for row in rows] == [["1", "1"], ["0", "2"]]


@pytest.mark.gate
@pytest.mark.long
def test_finished_items_keep_their_random_numbers_on_another_worker_and_in_a_second_repair(incidents):
    worker = incidents.worker(**APP)
    shapes = ("drawn_first", "drawn_last", "polled", "branched")
    for shape in shapes:
        fail(incidents, shape, "coupons", shape)
        assert "the code has a bug" in repair(incidents, shape)
        incidents.ledger(f"{shape}-code").fix()
    worker.kill()
    incidents.worker(**APP)
    for shape in shapes:
        result, lines = repair(incidents, shape), incidents.ledger(shape).lines()
        assert sorted(lines) == [f"{item},{code}" for item, code in result.items()]
        assert len(set(result.values())) == 4


@pytest.mark.gate
@pytest.mark.ci_cases("uuid")
@pytest.mark.parametrize("request_id", ["uuid", "time"])
def test_failed_try_is_not_repeated_after_a_later_one_has_succeeded(incidents, request_id):
    incidents.worker(**APP)
    items = [f"{letter * 8}-0000-4000-8000-000000000000" for letter in "abc"]  # data that looks random
    fail(incidents, "order", "retried_in_code", items, request_id)
    assert repair(incidents, "order", repeatFailed=True) is None
    assert sorted(incidents.ledger("order").lines()) == items


def test_recorded_random_number_does_not_turn_the_uuid_of_a_try_into_data(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "retried_with_recorded_uuid")
    assert repair(incidents, "order", repeatFailed=True) is None
    assert incidents.ledger("order").lines() == ["a", "b"]


@pytest.mark.gate
@pytest.mark.long
def test_failed_try_with_other_arguments_stops_the_repair_if_a_later_one_has_succeeded(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "retried_in_code", ["a", "b"], "number")
    for options in ({"repeatFailed": True}, {}):
        error = repair(incidents, "order", **options)
        assert "may repeat the finished call workflows.stops.charge('order', 'a', '1')" in error
        assert incidents.ledger("order").lines() == ["a"]
    assert repair(incidents, "order", repeatFailed=True, repeat=["workflows.stops.charge"]) is None
    assert incidents.ledger("order").lines() == ["a", "a", "b"]


@pytest.mark.gate
@pytest.mark.ci_cases("number")
@pytest.mark.parametrize("reference", ["number", "short_id"])
def test_call_in_progress_keeps_its_key_or_stops_the_repair(incidents, reference):
    incidents.worker(**APP)
    incidents.post("", workflow="workflows.stops.payments", id="order", args=["order", reference])
    incidents.platform.wait(lambda: len(incidents.ledger("order").lines()) == 2)
    incidents.platform.wait(lambda: incidents.count("task_kind = 'activity' AND status = 'running'"))
    incidents.ledger("order").fix()
    run_id = incidents.post("/order/reset", repeatFailed=True)["runId"]
    incidents.ledger("order-hang").fix()
    outcome = incidents.outcome(run_id)
    items = sorted(line.split(",")[0] for line in set(incidents.ledger("order").lines()))
    if reference == "number":
        assert "may repeat the unfinished call workflows.stops.pay('order', 3, '1')" in outcome
        assert items == ["1", "3"]
    else:
        assert (outcome, items) == (None, ["1", "2", "3"])


@pytest.mark.gate
@pytest.mark.long
def test_item_that_looks_like_a_try_runs_by_its_name_and_a_reset_to_an_event_draws_anew(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "resources")
    assert repair(incidents, "order", repeatFailed=True, repeat=["workflows.stops.provision"]) is None
    assert len(incidents.ledger("order").lines()) == 2
    assert repair(incidents, "order", event=3) is None
    assert len(set(incidents.ledger("order").lines())) == 4


@pytest.mark.gate
@pytest.mark.long
def test_repair_stops_if_nothing_relates_a_number_to_its_item(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "invoices", True)
    assert f"may repeat the finished call {SEND}('order', ['1', '1'" in repair(incidents, "order")
    assert len(incidents.ledger("order").lines()) == 2


@pytest.mark.gate
@pytest.mark.long
def test_reset_to_the_end_of_a_reused_call_executes_that_call(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "announced")
    assert (repair(incidents, "order"), incidents.ledger("order").lines()) == (None, ["summary"])
    history = tocsin("workflow", "history", "order", TOCSIN_API_URL=str(incidents.platform.client.base_url))[
        1
    ]
    number = re.findall(rf"^ *(\d+) .*activity ended.*{SEND}", history, re.MULTILINE)[-1]
    assert repair(incidents, "order", event=int(number)) is None
    assert incidents.ledger("order").lines() == ["summary", "summary"]


@pytest.mark.gate
@pytest.mark.long
def test_second_reset_before_a_worker_lists_the_calls_of_the_first(incidents):
    worker = incidents.worker(**APP)
    fail(incidents, "order", "long_loop", 2)
    worker.stop()
    first, second = (incidents.post("/order/reset") for _ in range(2))
    assert [calls["name"] for calls in second["repeatedCalls"]] == ["workflows.stops.check"]
    assert second["finishedCalls"] == first["finishedCalls"]


@pytest.mark.gate
@pytest.mark.long
def test_child_that_has_succeeded_under_its_id_meanwhile_is_not_repaired(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "parent", True)
    body = {"workflow": "workflows.stops.summary", "id": "order-child", "args": ["order"]}
    assert incidents.outcome(incidents.post("", **body)["runId"]) is None
    assert repair(incidents, "order", repeat=[SEND]) is None
    assert incidents.ledger("order").lines() == ["receipt1", "alert", "receipt0,receipt1"]


def test_reused_calls_end_in_their_original_order(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "numbered_as_completed")
    assert repair(incidents, "order") is None
    assert incidents.ledger("order").lines() == ["item2,number1", "item1,number2", "item0,number3"]


@pytest.mark.gate
@pytest.mark.long
def test_item_that_draws_the_uuid_of_another_one_keeps_its_own_call(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "overtaken")
    assert repair(incidents, "order") is None
    assert incidents.ledger("order").lines() == ["item2,number1", "item1,number2"]


@pytest.mark.gate
@pytest.mark.long
def test_finished_item_keeps_its_uuid_in_whatever_order_the_new_calls_end(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "reversed_checks")
    sent = repair(incidents, "order")
    assert isinstance(sent, dict), sent
    expected = [f"{item},{identifier.lower()}" for item, identifier in sent.items()]
    assert sorted(incidents.ledger("order").lines()) == expected


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(
    ("form", "pause"), [("number", 0), ("fraction", 0), ("short", 0.1), ("uuid", 0.1), ("last_of_many", 0.1)]
)
def test_item_that_has_overtaken_another_one_keeps_its_random_reference(incidents, form, pause):
    incidents.worker(**APP)
    fail(incidents, "order", "overtaken_references", form, pause)
    references = repair(incidents, "order")
    assert isinstance(references, dict), references
    expected = [f"{item},{references['batch']},{references[item]}".lower() for item in "210"]
    assert incidents.ledger("order").lines() == expected
    assert len(set(references.values())) == 5


@pytest.mark.gate
@pytest.mark.long
def test_items_do_not_exchange_random_values_that_their_calls_cannot_tell_apart(incidents):
    incidents.worker(**APP)
    fail(incidents, "order", "overtaken_vouchers")
    codes = repair(incidents, "order")
    assert incidents.ledger("order").lines() == [codes[item] for item in "210"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("chapters", [1, 2])
def test_corrected_code_does_not_draw_the_number_of_a_finished_item(incidents, chapters):
    incidents.worker(**APP)
    fail(incidents, "order", "corrected_draws", chapters)
    references = repair(incidents, "order")
    assert isinstance(references, dict), references
    expected = [f"{item},{references['batch']},{references[item]}" for item in "10"]
    assert incidents.ledger("order").lines() == expected
    assert len(set(references.values())) == 3
