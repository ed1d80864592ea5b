"""Queues of workflows: order, delay, and every request to a workflow that waits for its start."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.support.workflows import Incidents, Shop
from tocsin.client import Client, RefusedError, StillRunningError, WorkflowFailedError
from tocsin.config.settings import Settings
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import summary
from tocsin.store.runs.reading import RunFilter
from tocsin_cli import main
from workflows.queued import quick, visit

ONE = {"key": "door", "max": 1}
# A lease that expires on a busy machine would repeat a line of a ledger.
WORKER = {"TOCSIN_WORKFLOWS": "workflows.queued"}
# A start with a message has a transaction of its own; the others share a commit.
both_ways = pytest.mark.parametrize("signal", [None, "unknown"], ids=["shared commit", "own transaction"])


class Door:
    """Queue of `visit` workflows with a limit of one."""

    def __init__(self, incidents: Incidents, client: Client) -> None:
        self.incidents, self.client, self.lines = incidents, client, incidents.ledger("door").lines

    def start(self, name: str, **options: Any) -> Any:
        return self.client.start_workflow(visit, "door", name, **{"id": name, "concurrency": ONE} | options)

    def occupy(self, name: str = "holder") -> Any:
        run = self.start(name)
        self.incidents.wait_for(run.run_id)
        return run

    def settle(self) -> None:
        """Wait until the node has fired the due triggers and granted permits once more."""
        self.incidents.platform.wait(lambda: not self.incidents.count("fire_at < now()", "triggers"))
        self.client.execute_workflow(quick, "other", 0, concurrency={"key": "other", "max": 1})

    def get(self, path: str) -> Any:
        return self.client.request("GET", path).body

    def end_delay(self) -> None:
        self.incidents.platform.database.execute("UPDATE triggers SET fire_at = now() WHERE attempt = 1")


@pytest.fixture
def door(incidents: Incidents) -> Iterator[Door]:
    incidents.worker(**WORKER)
    with Client(str(incidents.platform.client.base_url)) as client:
        yield Door(incidents, client)


def _visits(*names: object) -> list[str]:
    return [f"{step} {name}" for name in names for step in ("begin", "end")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "keys"),
    [(60, 6), pytest.param(10_000, 1_000, marks=pytest.mark.long)],
)
def test_workflows_of_a_key_run_one_at_a_time_and_oldest_first(door: Door, count: int, keys: int) -> None:
    door.incidents.worker(**WORKER)
    names = {f"customer-{key}": range(key * count // keys, (key + 1) * count // keys) for key in range(keys)}
    runs = door.client.start_workflows(
        {"workflow": quick, "args": [key, number], "concurrency": {"key": key, "max": 1}}
        for key, numbers in names.items()
        for number in numbers
    )
    for run in runs:
        run.result()
    assert {key: door.incidents.ledger(key).lines() for key in names} == {
        key: _visits(*numbers) for key, numbers in names.items()
    }


@pytest.mark.long
def test_list_keeps_its_order_if_some_starts_have_a_message(door: Door) -> None:
    starts = [
        {"workflow": quick, "args": ["door", number], "signal": None if number % 2 else "unknown"}
        for number in range(8)
    ]
    for run in door.client.start_workflows(starts, concurrency=ONE):
        run.result()
    assert door.lines() == _visits(*range(8))


@pytest.mark.gate
@pytest.mark.long
def test_messages_are_kept_and_do_not_start_a_waiting_workflow(door: Door) -> None:
    holder = door.occupy()
    waiting = [door.start("queued"), door.start("delayed", delay="1h", concurrency=None)]
    for run in waiting:
        with pytest.raises(StillRunningError):
            run.with_options(id="tea", timeout=0.01).update("add", "tea")
        run.signal("leave")
        run.pause()
        run.resume()
    door.settle()
    assert door.lines() == ["begin holder"]
    holder.signal("leave")
    assert (waiting[0].result(), waiting[0].answer(id="tea")) == (["tea"], 1)
    assert door.lines() == _visits("holder", "queued")
    door.end_delay()
    assert waiting[1].result() == ["tea"]


@pytest.mark.long
def test_waiting_workflow_ends_without_code_or_permit(door: Door) -> None:
    holder = door.occupy()
    for verb in ("cancel", "terminate"):
        for options in ({}, {"delay": "1h"}, {"delay": "1h", "concurrency": None}):
            run = door.start(verb, **options)
            assert door.incidents.post(f"/{verb}/{verb}")["status"] == "cancelled"
    with pytest.raises(RefusedError, match="workflow_ended"):
        run.signal("leave")
    assert door.incidents.answer("cancel", "query", "stack") == "the workflow ended before its code started"
    last = door.start("last", signal="leave")
    holder.signal("leave")
    last.result()
    assert door.lines() == _visits("holder", "last")
    assert door.incidents.count("true", "gate_queue") == 0


@pytest.mark.slow
def test_paused_workflow_keeps_its_place_and_lets_others_pass(door: Door) -> None:
    holder = door.occupy()
    paused, second, third = door.start("paused", signal="leave"), door.start("second"), door.start("third")
    paused.pause()
    assert door.get(f"/runs/{paused.run_id}/why")["causes"][0]["code"] == "paused"
    holder.signal("leave")
    door.incidents.wait_for(second.run_id)
    paused.resume()
    third.signal("leave")
    second.signal("leave")
    third.result()
    assert door.lines() == _visits("holder", "second", "paused", "third")


@pytest.mark.gate
@pytest.mark.long
def test_waiting_workflow_counts_as_running_for_its_id(door: Door) -> None:
    holder = door.occupy()
    for name, options in (("queued", {}), ("delayed", {"delay": "1h"})):
        first = door.start(name, **options)
        with pytest.raises(RefusedError, match="workflow_id_taken"):
            door.start(name)
        assert door.start(name, if_running="use").run_id == first.run_id
        last = door.start(name, if_running="terminate", signal="leave")
        with pytest.raises(WorkflowFailedError, match="another workflow was started"):
            first.result()
    holder.signal("leave")
    last.result()
    assert door.lines() == _visits("holder", "queued", "delayed")


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("request_", ["reset", "retry"])
def test_reset_and_retry_need_a_permit_again(door: Door, request_: str) -> None:
    failed = door.start("failed", signal=("leave", True))
    with pytest.raises(WorkflowFailedError):
        failed.result()
    holder = door.occupy()
    door.incidents.ledger("door").fix()
    path = f"/workflows/{failed.run_id}/reset" if request_ == "reset" else f"/runs/{failed.run_id}/retry"
    again = door.client.workflow(door.client.request("POST", path, {}).body["runId"])
    door.incidents.wait_for(again.run_id, "limit")
    again.signal("leave")
    door.settle()
    assert door.lines() == ["begin failed", "begin holder"]
    holder.signal("leave")
    again.result()
    assert door.lines()[2:] == [
        "end holder",
        *(["begin failed"] if request_ == "retry" else []),
        "end failed",
    ]


@pytest.mark.slow
def test_timeout_counts_from_the_admission(door: Door) -> None:
    holder = door.occupy()
    run = door.start("timed", timeout="1h", signal="leave")
    admitted_after = door.incidents.platform.now()
    holder.signal("leave")
    run.result()
    deadline = door.get("/workflows/timed/history")["items"][0]["data"]["deadline"]
    assert datetime.fromisoformat(deadline) > admitted_after + timedelta(hours=1)


@pytest.mark.slow
@both_ways
def test_delay_passes_before_the_start_and_is_no_lateness(door: Door, signal: str | None) -> None:
    delay = timedelta(seconds=0.5)
    for limit in (None, ONE, {"perMinute": 60}):
        run = door.client.start_workflow(quick, "door", 0, delay=delay, concurrency=limit, signal=signal)
        run.result()
        ended = door.client.workflow(run.run_id)
        waited = ended.started_at - ended.created_at
        assert waited >= delay
        assert ended.lateness_sec == pytest.approx((waited - delay).total_seconds(), abs=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("delay", ["soon", "-1s", "3651d", 5])
def test_invalid_delay_is_refused(incidents: Incidents, delay: object) -> None:
    assert "delay" in incidents.post("", workflow="shop.pay", delay=delay)["errors"][0]["pointer"]


@pytest.mark.parametrize(
    ("option", "fix"), [({"delay": "2d"}, "write `48h`"), ({"concurrency": 3}, 'write {"max": 3}')]
)
def test_refusal_shows_the_valid_spelling(incidents: Incidents, option: dict[str, Any], fix: str) -> None:
    assert incidents.post("", workflow="shop.pay", **option)["errors"][0]["fix"] == fix


@pytest.mark.slow
def test_client_names_a_time_of_the_wrong_type(door: Door) -> None:
    with pytest.raises(TypeError, match="delay is a duration, not a date"):
        door.start("dated", delay=datetime(2027, 1, 1, tzinfo=UTC))
    with pytest.raises(TypeError, match="pass a number of seconds"):
        door.start("delayed", delay="1h").result(timeout="30s")


@pytest.mark.slow
def test_list_filters_by_the_status_that_it_shows(door: Door, capsys: pytest.CaptureFixture[str]) -> None:
    def listed(*arguments: str) -> list[str]:
        assert main.run(["workflow", "list", *arguments, "--server", door.client.server]) == 0
        return [line.split()[0] for line in capsys.readouterr().out.splitlines()[1:]]

    door.start("delayed", delay="1h")
    door.occupy()
    door.start("queued")
    door.start("paused").pause()
    door.start("cancelled").cancel()
    assert sorted(listed("--status", "waiting")) == ["delayed", "queued"]
    assert len(listed("--status", "waiting", "--limit", "1")) == 1
    assert listed("--status", "paused,cancelled") == ["cancelled", "paused"]
    assert sorted(listed("--status", "running,paused")) == ["delayed", "holder", "paused", "queued"]


@pytest.mark.slow
def test_command_refuses_an_empty_key(door: Door, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(
        ["workflow", "start", "shop.pay", "--concurrency-key", "", "--server", door.client.server]
    )
    assert "an empty text is not a valid key" in capsys.readouterr().err


@pytest.mark.slow
def test_views_show_the_wait_and_report_no_problem(door: Door, capsys: pytest.CaptureFixture[str]) -> None:
    def command(*arguments: str) -> str:
        assert main.run([*arguments, "--server", door.client.server]) == 0
        return capsys.readouterr().out

    door.occupy()
    queued = door.start("queued")
    command(
        "workflow", "start", "workflows.queued.visit", "door", "delayed", "--id", "delayed", "--delay", "2h"
    )
    door.client.pause_job("delayed")  # writes the job again, which must not move its trigger
    table = command("workflow", "list")
    assert re.search(r"queued .* waiting .* waits for a free slot of its concurrency limit", table)
    assert re.search(r"delayed .* waiting .* waits for the end of its delay", table)
    assert re.search(
        r"Status: +waiting.*end of its delay\n +Wakes: +in ", command("workflow", "get", "delayed"), re.S
    )
    assert re.search(
        r'free slot in "door" \(1 of 1 in use\).*holder', command("run", "why", queued.run_id), re.S
    )
    assert "end of its delay" in command("run", "why", door.client.workflow("delayed").run_id)
    assert door.get("/workflows?stuck=true")["items"] == []
    shards = Settings(database_url=door.incidents.platform.database_url).shards
    overdue = summary.grouped(
        shards, JobFilter(namespace="default"), RunFilter(is_held=True), ["cause"], UTC, most=9
    )
    assert overdue.count == 0


@pytest.mark.slow
def test_queue_and_delay_survive_a_restart(
    embedded_platform: Platform, receiver: Receiver, tmp_path: Path
) -> None:
    incidents = Incidents(Shop(embedded_platform, receiver), tmp_path)
    processes = embedded_platform.node(), incidents.worker(**WORKER)
    with Client(str(embedded_platform.client.base_url)) as client:
        door = Door(incidents, client)
        holder = door.occupy()
        queued, delayed = (
            door.start("queued", signal="leave"),
            door.start("delayed", delay="1h", signal="leave"),
        )
        for process in processes:
            process.kill()
        embedded_platform.node()
        incidents.worker(**WORKER)
        door.settle()
        assert door.lines() == ["begin holder"]
        holder.signal("leave")
        queued.result()
        door.end_delay()
        delayed.result()
    assert door.lines() == _visits("holder", "queued", "delayed")
