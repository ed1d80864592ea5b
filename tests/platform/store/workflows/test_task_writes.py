"""The decisions of a workflow task are stored under its lease, completely or not at all."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from uuid import uuid4

import pytest
from msgspec.structs import replace

from tests.platform.store.calls import after_commit, as_worker, blocking, claim_workflow
from tests.support.databases import scalar
from tests.support.simulated_workflows import Workflows, child
from tests.support.table import Table
from tocsin.ids import own_run
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.attempts.results import append, finish
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions.queueing import SEND
from tocsin.store.workflows.workflow_tasks import ChildRun, HistoryRequest, WorkflowTask, is_needed, read
from tocsin.workflows.history.events import Event, Kind

AT = datetime(2027, 1, 1, tzinfo=UTC)
STARTED = Event(kind=Kind.STARTED, at=AT)
TIMER_FIRED = Event(kind=Kind.TIMER_FIRED, at=AT, data={"seq": 2})
LABEL_AND_DROP = (
    Event(kind=Kind.LABELLED, at=AT, data={"labels": {"stage": "late"}}),
    Event(kind=Kind.DROPPED, at=AT, data={"seq": 1}),
)
ACTIVITY = ChildRun(seq=1, definition={"task": {"activity": {"name": "add"}}, "timeoutSec": 3600})
SIGNAL = "SELECT tell_workflow(partition_id, job_id, scheduled_at, 'signal', 'first', '{}') FROM runs WHERE own IS NULL"


@pytest.fixture
def lease(table: Table, database_url: str) -> Lease:
    return claim_workflow(database_url, table)


def decided(lease: Lease, ending: Ending, *events: Event, history: int = 0, **fields: Any) -> Result:
    task = WorkflowTask(history=history, events=events, **fields)
    return Result(lease=lease, blocks_others=False, ending=ending, workflow_task=task)


def count_events(table: Table) -> int:
    return int(scalar(table.conn, "SELECT count(*) FROM workflow_events"))


@pytest.mark.parametrize("write", [finish, append])
def test_events_need_the_token_and_the_attempt(
    table: Table, database_url: str, lease: Lease, write: Any
) -> None:
    for stale in (replace(lease, token=uuid4()), replace(lease, attempt=2)):
        assert as_worker(database_url, write, [decided(stale, Ending.KEEP, STARTED)]) == {}
    assert count_events(table) == 0
    assert lease.key in as_worker(database_url, write, [decided(lease, Ending.KEEP, STARTED)])
    assert count_events(table) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("write", "workflows"), [(finish, 1), (finish, 2), (append, 1)])
def test_events_are_not_stored_if_the_lease_is_lost_concurrently(
    table: Table, database_url: str, write: Any, workflows: int
) -> None:
    results = [decided(claim_workflow(database_url, table), Ending.SLEEP, STARTED) for _ in range(workflows)]
    reap = "UPDATE runs SET status = 'queued', lease_token = NULL"
    assert after_commit(table.conn, reap, partial(as_worker, database_url, write, results)) == {}
    assert count_events(table) == 0


def test_timer_that_expires_before_the_commit_of_a_workflow_task_wakes_the_workflow(
    table: Table, database_url: str, lease: Lease
) -> None:
    def send_due() -> None:
        scan = {"partitions": [lease.key.partition], "since": lease.key.scheduled_at, "now": expires_at}
        table.conn.execute(Days.of_keys([lease.key]).bind(SEND), scan | {"limit": 10, "teams": []})

    expires_at = table.now() + timedelta(hours=1)
    as_worker(database_url, finish, [decided(lease, Ending.SLEEP, STARTED, wake_at=expires_at)])
    table.conn.execute("UPDATE runs SET status = 'running', reason = NULL, lease_token = %s", [lease.token])
    timer = {"wake_at": expires_at, "previous_wake_at": expires_at}
    results = [decided(lease, Ending.SLEEP, history=1, child_runs=(ACTIVITY,), **timer)]
    # The creation of the activity waits for this lock, after the workflow's own statement.
    with blocking(table.conn, "LOCK attempts", partial(as_worker, database_url, finish, results)):
        send_due()
    assert table.read(lease.key) == "scheduled"
    send_due()
    assert table.read(lease.key) == "queued"


def test_workflow_with_a_cancel_request_does_not_continue(
    table: Table, database_url: str, lease: Lease
) -> None:
    table.conn.execute("UPDATE runs SET cancel_requested = true")
    results = [decided(lease, Ending.KEEP, STARTED, child_runs=(ACTIVITY,))]
    assert as_worker(database_url, append, results) == {}
    assert as_worker(database_url, finish, results) == {lease.key: "cancelled"}
    assert scalar(table.conn, "SELECT count(*) FROM runs") == 1


def test_local_activity_is_stored_with_its_own_lease(table: Table, database_url: str, lease: Lease) -> None:
    activity = Lease(key=own_run(lease.key, 1), attempt=1, token=uuid4(), of=lease.key)
    children = (replace(ACTIVITY, token=activity.token),)
    as_worker(database_url, finish, [decided(lease, Ending.SLEEP, STARTED, child_runs=children, owner="w")])
    result = Result(lease=activity, blocks_others=False, ending=Ending.SUCCEEDED)
    assert as_worker(database_url, finish, [result]) == {activity.key: "succeeded"}


def test_lost_lease_changes_no_label_and_drops_no_activity(
    table: Table, database_url: str, lease: Lease
) -> None:
    as_worker(database_url, finish, [decided(lease, Ending.KEEP, STARTED, child_runs=(ACTIVITY,))])
    for writer, labels, status in (
        (replace(lease, token=uuid4()), None, "scheduled"),
        (lease, {"stage": "late"}, "cancelled"),
    ):
        as_worker(
            database_url, finish, [decided(writer, Ending.SLEEP, TIMER_FIRED, *LABEL_AND_DROP, history=1)]
        )
        assert (table.read(lease.key, "labels"), table.read(own_run(lease.key, 1))) == (labels, status)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("events", "labels", "status"),
    [
        ((TIMER_FIRED, *LABEL_AND_DROP), None, "scheduled"),
        ((*LABEL_AND_DROP, TIMER_FIRED), {"stage": "late"}, "cancelled"),
    ],
    ids=["undone", "stored"],
)
def test_unread_signal_undoes_labels_and_drops_after_the_last_input(
    table: Table, database_url: str, lease: Lease, events: tuple[Event, ...], labels: Any, status: str
) -> None:
    as_worker(database_url, finish, [decided(lease, Ending.KEEP, STARTED, child_runs=(ACTIVITY,))])
    table.conn.execute(SIGNAL)
    results = [decided(lease, Ending.SUCCEEDED, *events, history=1)]
    assert as_worker(database_url, finish, results) == {lease.key: "scheduled"}
    assert (table.read(lease.key, "labels"), table.read(own_run(lease.key, 1))) == (labels, status)


def test_message_that_was_read_but_not_received_undoes_the_end_once(
    table: Table, database_url: str, lease: Lease
) -> None:
    def inbox() -> list[Event]:
        return as_worker(database_url, read, [HistoryRequest(key=lease.key)])[0].inbox

    table.conn.execute(SIGNAL)
    end = Event(kind=Kind.SUCCEEDED, at=AT, data={"result": None})
    result = decided(lease, Ending.SUCCEEDED, STARTED, TIMER_FIRED, end, unread=tuple(inbox()))
    assert as_worker(database_url, finish, [result]) == {lease.key: "scheduled"}
    assert (count_events(table), [event.precedes for event in inbox()]) == (1, [2])
    assert scalar(table.conn, "SELECT count(*) FROM triggers WHERE kind = 'run'") == 1
    table.conn.execute("UPDATE runs SET status = 'running', lease_token = %s", [lease.token])
    result = decided(lease, Ending.SUCCEEDED, TIMER_FIRED, end, history=1, unread=tuple(inbox()))
    assert as_worker(database_url, finish, [result]) == {lease.key: "succeeded"}


def test_activity_is_needed_while_it_and_its_ancestors_are_live(
    table: Table, database_url: str, lease: Lease
) -> None:
    def needed(workflow: Any, seq: int, token: Any = None) -> bool:
        return as_worker(database_url, is_needed, own_run(workflow, seq), workflow, token)

    child = ChildRun(seq=2, definition={"task": {"workflow": {}}, "onParentEnd": "terminate"})
    as_worker(database_url, finish, [decided(lease, Ending.KEEP, STARTED, child_runs=(ACTIVITY, child))])
    child_key, child_token = own_run(lease.key, 2), uuid4()
    table.conn.execute(
        "UPDATE runs SET status = 'running', lease_token = %s WHERE own ? 'onParentEnd'", [child_token]
    )
    assert [needed(lease.key, 3, token) for token in (lease.token, uuid4(), None)] == [True, False, False]
    assert (needed(lease.key, 1), needed(child_key, 1, child_token)) == (True, True)
    table.conn.execute("UPDATE runs SET cancel_requested = true WHERE task_kind = 'activity'")
    assert not needed(lease.key, 1, lease.token)
    table.conn.execute("UPDATE runs SET cancel_requested = true WHERE own IS NULL")
    assert not needed(child_key, 1, child_token)


def test_child_that_ends_with_its_parent_in_the_same_batch_leaves_no_activity(api) -> None:
    world = Workflows(api)
    parent = world.start("order")
    (shipment,) = world.request(parent, child())
    api.http.post("/workflows/order/cancel").raise_for_status()
    world.fire()
    results = [
        decided(world.claim(parent), Ending.CANCELLED, Event(kind=Kind.CANCELLED, at=AT), history=1),
        decided(world.claim(shipment), Ending.SLEEP, STARTED, child_runs=(ACTIVITY,)),
    ]
    as_worker(api.url, finish, results)
    assert [world.read(key, "status") for key in (shipment, own_run(shipment, 1))] == [("cancelled",)] * 2
