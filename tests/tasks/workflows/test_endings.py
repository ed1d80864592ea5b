"""No accepted message is lost at the end of a workflow, and no step commits after it was given up."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.application import Application
from tests.support.patience import eventually
from tests.support.workflows import Incidents

WORKER = {"TOCSIN_WORKFLOWS": "workflows.inboxes"}


def start(incidents: Incidents, name: str, tag: str, how: str, **fields: Any) -> str:
    return incidents.post("", workflow=f"workflows.inboxes.{name}", id=tag, args=[tag, how], **fields)[
        "runId"
    ]


@pytest.mark.slow
def test_message_behind_the_last_result_is_received(incidents: Incidents) -> None:
    worker = incidents.worker(**WORKER)
    runs = {way: start(incidents, "entity", way, "slow") for way in ("signal", "start", "update")}
    for run in runs.values():
        incidents.wait_for(run)
    worker.kill()
    incidents.worker(**WORKER, TOCSIN_POOLS="slow")
    incidents.platform.wait(lambda: incidents.count("kind = 'activity_ended'", "workflow_inbox") == len(runs))
    for name in ("a", "b"):
        incidents.post("/signal/signal", name="add", args=[name])
        incidents.post("/update/update", name="deposit", args=[name])
        start(incidents, "entity", "start", "slow", ifRunning="use", signal={"name": "add", "args": [name]})
    incidents.worker(**WORKER)
    for way, run in runs.items():
        assert (incidents.outcome(run), incidents.ledger(way).lines()) == (None, ["first", "a", "b"])


@pytest.mark.gate
@pytest.mark.long
def test_repair_that_ends_the_workflow_receives_its_messages_and_may_add_a_field(
    incidents: Incidents,
) -> None:
    worker = incidents.worker(**WORKER)
    cases = {"late": "bug", "early": "bug at the start"}
    for tag, how in cases.items():
        assert incidents.outcome(start(incidents, "entity", tag, how)) == "KeyError: 'bug'"
    worker.kill()
    runs = {tag: incidents.post(f"/{tag}/reset")["runId"] for tag in cases}
    for tag in cases:
        incidents.ledger(tag).fix()
        incidents.post(f"/{tag}/signal", name="add", args=["a"])
    incidents.worker(**WORKER, WITH_FIELD="1")
    assert [incidents.outcome(run) for run in runs.values()] == [None, None]
    assert [incidents.ledger(tag).lines() for tag in cases] == [["first", "a"], ["a"]]


@pytest.mark.gate
@pytest.mark.long
def test_step_that_was_given_up_is_rolled_back(incidents: Incidents, application: Application) -> None:
    incidents.worker(**WORKER, SHOP_DATABASE=application.url)
    ways = ("activity", "child", "terminate", "kept")
    for way in ways:
        start(incidents, "pay", way, way)
    incidents.shop.receiver.wait_for(count=len(ways))
    incidents.post("/terminate/terminate")
    for way in ways[:2]:
        incidents.post(f"/{way}/signal", name="give_up")
        eventually(incidents.ledger(way).lines)
    incidents.shop.receiver.release()
    eventually(lambda: all("ended" in incidents.ledger(way).lines() for way in ways))
    assert application.column("SELECT tag FROM entries") == ["kept"]
