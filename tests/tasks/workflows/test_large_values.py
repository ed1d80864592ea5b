"""Values up to the limit pass every way into, through and out of a workflow, and overviews do not load them."""

import asyncio
import json
import os

import pytest

from tests.support import previous
from tests.support.paths import APPS
from tocsin import Client
from tocsin.workflows.history.events import MAX_VALUE_BYTES
from tocsin_tasks.workflows.value_budget import MAX_BYTES, ValueBudget
from workflows import bulky

BULKY = {"TOCSIN_WORKFLOWS": "workflows.bulky"}
ROWS = bulky.make_rows(1_500_000)


def start(incidents, name, *args, **fields):
    return incidents.post("", workflow=f"workflows.bulky.{name}", args=args, **fields)["runId"]


def server(incidents):
    return str(incidents.platform.client.base_url).removesuffix("/").removesuffix("/v1")


def is_same(received, sent):
    """Compare the order of keys too, without a difference of megabytes in the report."""
    assert isinstance(received, list), received
    return json.dumps(received) == json.dumps(sent)


@pytest.mark.gate
@pytest.mark.parametrize(
    "size", [20_000, 1_500_000, pytest.param(MAX_VALUE_BYTES - 50_000, marks=pytest.mark.long)]
)
def test_value_passes_retries_children_and_a_repair_on_another_worker(incidents, size):
    rows, worker = bulky.make_rows(size), incidents.worker(**BULKY)
    run = start(incidents, "relay", "relay", rows)
    assert "not deployed yet" in incidents.outcome(run)
    worker.kill()
    incidents.ledger("relay").fix()
    incidents.worker(**BULKY)
    assert "runId" in (repair := incidents.post(f"/{run}/reset")), repair
    assert is_same(incidents.outcome(repair["runId"]), rows)
    assert incidents.count("own ? 'recordArgs' AND changed_task IS NULL AND length(own::text) < 2000") == 1
    for column, table in (("own", "runs"), ("definition", "jobs"), ("change", "audit_events")):
        assert incidents.count(f"length({column}::text) > 100000", table) == 0


def test_client_sends_large_messages_to_a_paused_workflow(incidents):
    incidents.worker(**BULKY)
    with Client(server(incidents)) as client:
        run = client.start_workflow(bulky.mailbox, ROWS, id="mail")
        assert run.update("compare", ROWS) is True
        incidents.post("/mail/pause")
        run.signal("deliver", ROWS[::-1])
        incidents.post("/mail/resume")
        assert is_same(run.result(), ROWS[::-1])
        assert is_same(client.execute_workflow(bulky.inner, ROWS[1:], id="mail"), ROWS[1:])


def test_console_shows_placeholders_and_the_api_whole_values(incidents):
    api = incidents.platform.client
    run = start(incidents, "mailbox", ROWS)

    def page(suffix=""):
        return api.get(f"{server(incidents)}/ui/runs/{run}{suffix}").raise_for_status().text

    assert "too large for this page" in page()
    assert is_same(api.get(f"/workflows/{run}/description").json()["args"][0], ROWS)
    incidents.worker(**BULKY)
    incidents.wait_for(run)
    incidents.post(f"/{run}/signal", name="deliver", args=[ROWS])
    assert is_same(incidents.outcome(run), ROWS)
    assert page().count("too large for this page") == 3  # the input, and the signal in two lists
    assert page("/history").count("Show the large value") == 5
    assert ROWS[-1]["text"] in page("/step?event=1")
    assert is_same(json.loads(page("/history.jsonl").splitlines()[0])["data"]["args"][0], ROWS)


@pytest.mark.gate
@pytest.mark.long
def test_results_that_exceed_one_read_of_the_inbox_all_arrive(incidents):
    worker = incidents.worker(**BULKY)
    run = start(incidents, "collect", 7, MAX_VALUE_BYTES - 2)
    incidents.wait_for(run)
    worker.kill()
    incidents.worker(**BULKY, TOCSIN_POOLS="far")
    incidents.platform.wait(lambda: incidents.count("status = 'succeeded'") == 7)
    incidents.worker(**BULKY)
    assert incidents.outcome(run) == 7 * (MAX_VALUE_BYTES - 2)


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.layouts("command")  # of an earlier release
def test_large_starts_histories_and_steps_pass_between_this_release_and_the_previous_one(incidents):
    path = os.pathsep.join([previous.unpack()["PYTHONPATH"], str(APPS)])
    worker = incidents.worker(**BULKY, PYTHONPATH=path)
    assert is_same(incidents.outcome(start(incidents, "inner", ROWS)), ROWS)
    begun = start(incidents, "elsewhere", ROWS)
    incidents.wait_for(begun)
    worker.terminate()
    incidents.worker(**BULKY)
    incidents.worker(**BULKY, PYTHONPATH=path, TOCSIN_POOLS="far")
    assert is_same(incidents.outcome(begun), ROWS)


def test_hundreds_of_async_activities_wait_at_the_same_time(incidents):
    incidents.worker(**BULKY)
    assert incidents.outcome(start(incidents, "crowd", 300)) == 300


def test_full_budget_delays_only_tasks_that_have_loaded_nothing():
    budget, order = ValueBudget(), []

    async def load(holder):
        async with budget.turn(holder):
            budget.add(holder, MAX_BYTES)
            order.append(holder)

    async def main():
        await load("first")
        second = asyncio.create_task(load("second"))
        await asyncio.create_task(load("first"))
        budget.release("first")
        await second

    asyncio.run(main())
    assert order == ["first", "first", "second"]
