"""`record_args=False` on workers: runs, crashes, repairs, resets, the codec, and the agent of the examples."""

from __future__ import annotations

import json
import random
import signal
import string
from typing import Any

import pytest

import tocsin
from tests.support.paths import ROOT
from tests.support.workflows import Incidents
from tocsin.workflows.codec import load
from tocsin_api.console.workflow_values import arguments_text
from tocsin_cli.views.runs import _arguments, _details

APP = {"TOCSIN_WORKFLOWS": "workflows.unrecorded"}


def _start(incidents: Incidents, name: str, *args: Any) -> str:
    return str(
        incidents.post("", workflow=f"workflows.unrecorded.{name}", id=name, args=[name, *args])["runId"]
    )


def _items(incidents: Incidents, run: str, part: str) -> list[dict[str, Any]]:
    return list(incidents.platform.client.get(f"/workflows/{run}/{part}").raise_for_status().json()["items"])


def _copies(incidents: Incidents) -> int:
    """Count the rows that contain the arguments of `in_turn`."""
    return incidents.count("own::text LIKE '%private%'") + incidents.count(
        "kind <> 'failed' AND data::text LIKE '%private%'", "workflow_events"
    )


@pytest.mark.slow
def test_run_keeps_its_arguments_until_it_succeeds_or_fails(incidents: Incidents) -> None:
    incidents.worker(**APP)
    run = _start(incidents, "in_turn", ["one", "fails"], True)
    assert "the model is down" in incidents.outcome(run)
    assert (incidents.count("own ? 'recordArgs'"), _copies(incidents)) == (2, 0)
    request, span = _items(incidents, run, "history")[1], _items(incidents, run, "timeline")[0]
    assert "arguments not recorded" in _details(request, {}, wide=False)
    assert "arguments not recorded" in _arguments(span)
    assert arguments_text(request["data"]) == arguments_text(span) == "arguments not recorded"

    incidents.ledger("in_turn").fix()
    assert incidents.outcome(incidents.post(f"/{run}/reset")["runId"]) == ["PRIVATE ONE", "PRIVATE FAILS"]
    assert incidents.ledger("in_turn").lines() == ["private one", "private fails"]


@pytest.mark.slow
def test_cancelled_run_loses_its_arguments(incidents: Incidents) -> None:
    incidents.worker(**APP)
    run = _start(incidents, "in_turn", ["waits"], True)
    incidents.platform.wait(lambda: _copies(incidents) == 1)
    incidents.platform.client.post(f"/runs/{run}/cancel", json={}).raise_for_status()
    incidents.platform.wait(lambda: incidents.count("own ? 'recordArgs' AND status = 'cancelled'"))
    incidents.ledger("in_turn").fix()
    assert _copies(incidents) == 0


@pytest.mark.slow
def test_next_worker_and_reset_take_the_arguments_from_the_code(incidents: Incidents) -> None:
    run = _start(incidents, "in_turn", ["one", "kills", "two"])
    assert incidents.run_worker_until_it_dies(**APP) == 5
    incidents.worker(**APP)
    results = ["PRIVATE ONE", "PRIVATE KILLS", "PRIVATE TWO"]
    assert incidents.outcome(run) == results
    last = [event for event in _items(incidents, run, "history") if event["kind"] == "activity_ended"][-1]
    assert incidents.outcome(incidents.post(f"/{run}/reset", event=last["number"])["runId"]) == results
    assert incidents.ledger("in_turn").lines() == [
        "private one",
        *["private kills"] * 2,
        *["private two"] * 2,
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("slots", "has_stamps"), [(1, False), (4, True)])
def test_repair_gives_each_call_its_own_result(incidents: Incidents, slots: int, has_stamps: bool) -> None:
    incidents.worker(**APP, TOCSIN_WORKFLOW_CODEC="workflows.shop:codec")
    texts = ["one", "fails", "two", "three"]
    run = _start(incidents, "together", texts, slots, has_stamps)
    assert "the model is down" in incidents.outcome(run)
    assert incidents.count("data -> 'digest' ? 'tocsin/sealed'", "workflow_events") == 4
    incidents.ledger("together").fix()
    result = incidents.outcome(incidents.post(f"/{run}/reset")["runId"])
    assert load("workflows.shop:codec").open(result) == [text.upper() for text in texts]
    assert sorted(incidents.ledger("together").lines()) == sorted(texts)


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_agent_continues_after_its_worker_is_killed(incidents: Incidents) -> None:
    example = {"TOCSIN_WORKFLOWS": "agent", "PYTHONPATH": str(ROOT / "examples")}
    with tocsin.Client(str(incidents.platform.client.base_url)) as client:
        run = client.start_workflow("agent.research", "What is a tocsin?", id="question")
        # The second write stores the request to the model that follows the tool call.
        exit_code = incidents.run_worker_until_it_dies(**example, TOCSIN_CRASH_AT="step-written:2")
        assert exit_code == -signal.SIGKILL
        incidents.worker(**example)
        assert json.loads(answer := run.result()) == {"search": "no entry for a"}
        assert "".join(item.value for item in run.stream()) == answer
    names = [span["name"] for span in _items(incidents, "question", "timeline")]
    assert names == ["agent.request_model", "agent.search", "agent.request_model"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("calls", [20, pytest.param(200, marks=pytest.mark.long)])
def test_history_of_an_agent_grows_only_with_what_is_new(incidents: Incidents, calls: int) -> None:
    incidents.worker(TOCSIN_WORKFLOWS="workflows.long_agent", AGENT_CALLS=str(calls))
    question = "".join(random.Random(0).choices(string.ascii_letters, k=200_000))
    run = incidents.post("", workflow="agent.research", id="long", args=[question])["runId"]
    for events in range(40, 4 * calls, 40):  # the patience is for ten calls, not for all
        incidents.platform.wait(lambda n=events: incidents.count(f"number >= {n}", "workflow_events"))
    assert incidents.outcome(run) == f"{calls} calls"
    tables = ("workflow_events", "workflow_inbox", "run_logs", "runs", "run_outputs", "jobs")
    rows = " UNION ALL ".join(f"SELECT length(t::text) AS size FROM {table} t" for table in tables)
    [(size,)] = incidents.platform.database.execute(f"SELECT sum(size) FROM ({rows}) sizes".encode())
    assert size < 1_000_000 + calls * 20_000  # 5 MB for 200 calls
