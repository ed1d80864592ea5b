"""Workflow tasks: read new events, write the decisions of the workflow's code, atomically and under the run's lease.

Only workflow tasks write the history, so its numbers have no gaps. Other writers insert into the inbox: the database
when an activity ends, `messages` for API requests. An item that arrives during a workflow task stays in the inbox and
is detected when the task ends.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from math import inf
from typing import Any
from uuid import UUID

import psycopg
from msgspec import Struct

from tocsin.clock import to_micros
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, own_run
from tocsin.model.policy import is_unrepeatable
from tocsin.model.status import RunStatus
from tocsin.store.shards.arrays import array, key_arguments, to_text
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.wakeups import END_CHANNEL, announce, notifications
from tocsin.store.transitions import details
from tocsin.store.workflows import sql
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import ENDINGS, INPUTS, MESSAGES, REQUESTS, Event, Kind
from tocsin.workflows.values.exact_json import from_text, with_text
from tocsin.workflows.values.json_text import decode_json, output_json

ITEMS = 1000  # most items of a workflow's inbox that one workflow task reads
INBOX_BYTES = 64 * 1024 * 1024
_MORE = frozenset({Kind.DROPPED, Kind.LABELLED})  # events that change more than the history
MESSAGE_DELAY = timedelta(seconds=2)  # longest wait of a sender for a workflow that is about to end
ROW_SECONDS = 0.002
BYTE_SECONDS = 1e-6
PAGE_EVENTS, PAGE_BYTES = 2000, 1024 * 1024  # of a history in one statement; the bytes are compressed ones


class ChildRun(Struct, frozen=True, kw_only=True):
    """Run created by a workflow: an activity or a child workflow."""

    seq: int
    definition: dict[str, Any]  # task, timeoutSec, retryPolicy and the other fields of `runs.own`
    token: UUID | None = None  # lease of this worker, which executes the run; None: it is queued
    attempt: int = 1  # next attempt; 2 if a worker died during the first one, before the run was stored


class WorkflowTask(Struct, frozen=True, kw_only=True):
    """Decisions of a workflow task. `history` is the number of events before it."""

    history: int
    events: tuple[Event, ...]
    consumed: tuple[Event, ...] = ()  # items of the inbox that are part of the first events
    unread: tuple[
        Event, ...
    ] = ()  # inputs that changed nothing, or arrived after the workflow had decided to end
    child_runs: tuple[ChildRun, ...] = ()
    emitted: tuple[
        tuple[int, Any], ...
    ] = ()  # items of the stream, each with the number of the event before it
    wake_at: datetime | None = None
    previous_wake_at: datetime | None = None
    forget: int = 0  # events before this number belong to earlier chapters and are deleted
    owner: str = ""  # worker that executes the child runs with a token
    lease: timedelta = timedelta(0)  # lease of these child runs
    dropped: tuple[int, ...] = ()  # activities and children of a failed attempt
    error: str | None = None  # of a workflow that will be retried, or whose repair is stopping
    cancelled_rows: int = 0  # estimate of the runs that are cancelled with it, also those of children
    wait_state: str | None = None  # JSON of `Execution.wait_state`; None leaves the stored one
    size: int = 0  # bytes of the events and the child runs

    @property
    def end(self) -> Event | None:
        """Return the event that ends the workflow; None if the workflow continues or is retried."""
        last = self.events[-1] if self.events else None
        return last if last is not None and last.kind in ENDINGS and "retryAt" not in last.data else None

    @property
    def ending_input(self) -> int:
        """Return the number of the last input."""
        positions = (n for n, event in enumerate(self.events, start=1) if event.kind in INPUTS)
        return self.history + max(positions, default=0)

    @property
    def last_input(self) -> int:
        """Return the number of the input up to which the history is written if the workflow cannot end yet."""
        number = self.ending_input
        if self._repair and not any(
            "timers" in event.data for event in self.events[: number - self.history - 1]
        ):
            return self.history  # a script is stored with its reset, or not at all
        return number

    @property
    def _repair(self) -> Event | None:
        return next((event for event in self.consumed if event.kind is Kind.REPAIR), None)

    @property
    def has_unseen_messages(self) -> bool:
        """Return whether the workflow must not end yet, because its code has not received messages that were read.

        A step that was undone for them and ends the workflow again is final: a message's own function has failed.
        """
        if self.end is None:
            return False
        unseen = [event for event in self.unread if event.kind in MESSAGES]
        if self._repair and not self.events_before_last_input:
            is_listed = self.end.data.get("signals") or self.end.data.get("updates")
            return not self._repair.precedes and bool(unseen or is_listed)
        return any(not event.precedes or self.events_before_last_input for event in unseen)

    @property
    def events_before_last_input(self) -> tuple[Event, ...]:
        """Return the events that are stored if an unread message prevents the end of the workflow."""
        return self.events[: max(0, self.last_input - self.history - 1)]

    @property
    def is_plain(self) -> bool:
        """Return whether only the history and the inbox change, provided that the attempt continues."""
        return not (
            self.child_runs
            or self.emitted
            or self.forget
            or any(event.kind in _MORE for event in self.events)
        )

    def items_to_store(self, is_stale: bool) -> list[Any]:
        """Return the items of the stream, without those of a last step that an unread message has undone."""
        end = self.last_input if is_stale and self.emitted else inf
        return [value for number, value in self.emitted if number < end]

    def children_to_start(self, ending: str, status: str, is_stale: bool) -> Sequence[ChildRun]:
        """Return the activities and children to start, given the status and `stale` that STORE_TASKS returned.

        If the workflow has ended, only detached children start. If an unread message prevented its end, the requests
        after its last input were not stored.
        """
        children: Sequence[ChildRun] = self.child_runs
        if is_stale:
            requested = {event.seq for event in self.events_before_last_input if event.kind in REQUESTS}
            children = [child for child in children if child.seq in requested]
        if status in (RunStatus.SCHEDULED, RunStatus.RUNNING):
            return children
        return [child for child in children if status == ending and child.definition.get("awaited") is False]

    @property
    def output(self) -> bytes | None:
        """Return the result of a successful workflow, or the details of its exception, as JSON."""
        data = self.end.data if self.end else {}
        name = next((name for name in ("result", "details") if name in data), None)
        return None if name is None else output_json(data[name])


def extra_seconds(workflow_tasks: Iterable[WorkflowTask | None]) -> float:
    """Return the time that a statement may take for the rows of these workflow tasks, also on a busy server."""
    return sum(
        (len(task.events) + len(task.child_runs) + task.cancelled_rows) * ROW_SECONDS
        + task.size * BYTE_SECONDS
        for task in filter(None, workflow_tasks)
    )


class HistoryRequest(Struct, frozen=True, kw_only=True):
    """Request to read the history and the inbox of a workflow."""

    key: RunKey
    after: int = 0  # last event that the worker knows; 0: read all events, -1: read only the inbox
    with_inbox: bool = True
    extra_seconds: float = 0.0  # for the statement


@dataclass(slots=True)
class HistoryPage:
    """Events and inbox of a workflow."""

    first: int = 0  # number of the first event in `history`
    history: list[Event] = field(default_factory=list)
    has_more: bool = False  # events after these
    inbox: list[Event] = field(default_factory=list)
    queries: list[Event] = field(default_factory=list)
    hold: str | None = None  # `pause` or `cancel`, if the inbox has that request
    unreadable: str = ""  # error of the item before which a worker has cut the inbox
    is_incomplete: bool = False  # a shared statement has left out large values


async def read(
    conn: psycopg.AsyncConnection[Any], requests: Sequence[HistoryRequest], *, is_shared: bool = False
) -> list[HistoryPage]:
    """Read history and inbox of these workflows. The caller's leases exclude concurrent workflow tasks."""
    pages = [HistoryPage() for _ in requests]
    # Includes the last known event, so that the worker can check that it is still in the history.
    after = [request.after - 1 if request.after > 0 else request.after for request in requests]
    keys = [request.key for request in requests]
    days = Days.with_children(keys)
    arguments = {
        **key_arguments(keys),
        "after": array(after),
        "events": PAGE_EVENTS,
        "bytes": PAGE_BYTES,
        "inbox_bytes": INBOX_BYTES,
        "is_shared": is_shared,
        "limits": array([ITEMS if request.with_inbox else 0 for request in requests]),
    }
    if any(request.after >= 0 for request in requests):
        for n, number, kind, at, data, has_more in await (
            await conn.execute(days.bind(sql.HISTORY), arguments)
        ).fetchall():
            page = pages[n - 1]
            page.first = page.first or number
            page.has_more = has_more
            page.is_incomplete |= data is None
            page.history.append(Event(kind=Kind(kind), at=at, data=from_json(from_text(data or {}))))
    for n, is_left, kind, item, at, data, retry_policy, cause, *run in await (
        await conn.execute(days.bind(sql.INBOX), arguments)
    ).fetchall():
        page = pages[n - 1]
        if kind == "pause" or (kind == Kind.CANCEL and page.hold is None):
            page.hold = kind
        if is_left:
            page.is_incomplete = is_shared
        elif kind != "pause":
            fields = {"seq": int(item), **outcome_of(*run)} if run[0] is not None else from_text(data or {})
            fields |= cause or {}
            if retry_policy is not None and not is_unrepeatable(retry_policy):
                fields["repeatable"] = True  # for a repair of a later run, which has only the history
            events = page.queries if kind == Kind.QUERY else page.inbox
            precedes = fields.pop("precedes", 0)
            events.append(Event(kind=Kind(kind), at=at, data=from_json(fields), item=item, precedes=precedes))
    return pages


def outcome_of(
    status: str, reason: str | None, error: str | None, output: bytes | None, output_type: str | None
) -> dict[str, Any]:
    """Return the outcome of an activity or a child workflow as stored in the history."""
    text = _decode(output, output_type or "") if output else "null"
    try:
        value = decode_json(text.removeprefix("\ufeff"))
        is_json = True
    except ValueError, RecursionError:
        value = text
        is_json = False
    if status == "succeeded":
        return {"result": value}
    has_details = output and is_json and (output_type or "").partition(";")[0].strip() == "application/json"
    return {"reason": reason or status, "error": error or status} | (
        {"details": value} if has_details else {}
    )


def _decode(output: bytes, content_type: str) -> str:
    """Return an output as text: UTF-8 if it is valid, otherwise in the charset of its media type."""
    with suppress(UnicodeError):
        return output.decode()
    with suppress(LookupError, ValueError):
        return output.decode(content_type.lower().partition("charset=")[2].partition(";")[0].strip('" '))
    return output.decode(errors="replace")


async def answer(conn: psycopg.AsyncConnection[Any], key: RunKey, answers: dict[str, dict[str, Any]]) -> None:
    """Store the answers to queries in the workflow's inbox."""
    arguments = {
        "partitions": [key.partition] * len(answers),
        "jobs": [key.job_id] * len(answers),
        "scheduled_times": [key.scheduled_at] * len(answers),
        "items": list(answers),
        "answers": [to_text(with_text(answer)) for answer in answers.values()],
    }
    await conn.execute(sql.ANSWER, arguments)
    await announce(conn, notifications(END_CHANNEL, [f"{key}/{answer_id}" for answer_id in answers]))


async def extend(conn: psycopg.AsyncConnection[Any], key: RunKey, token: UUID, by: timedelta) -> None:
    """Move the deadline of a workflow task, if its lease is still held."""
    await conn.execute(details.EXTEND, (by, key.partition, key.job_id, key.scheduled_at, token))


async def delay_messages(conn: psycopg.AsyncConnection[Any], key: RunKey, token: UUID) -> None:
    """Make senders of signals and updates wait until this workflow task has ended, at most for MESSAGE_DELAY."""
    await conn.execute(
        details.DELAY_MESSAGES, (MESSAGE_DELAY, key.partition, key.job_id, key.scheduled_at, token)
    )


async def is_needed(
    conn: psycopg.AsyncConnection[Any], activity: RunKey, workflow: RunKey, local_token: UUID | None
) -> bool:
    """Return whether a workflow still waits for an activity. Raises ShardUnavailableError while it is being moved.

    A local activity has no run, and is needed while its workflow has the lease `local_token`. The workflow is read
    first, because it stores the run before it gives up the lease. A parent's end reaches a running child late.
    """

    async def state_of(key: RunKey) -> Any:
        cursor = await conn.execute(sql.RUN_STATE, (key.partition, key.job_id, key.scheduled_at))
        return await cursor.fetchone()

    is_local = False
    ancestor = workflow
    while True:
        if (state := await state_of(ancestor)) is None:
            raise ShardUnavailableError(f"partition {workflow.partition} is being moved")
        is_live, token, parent_job, parent_at = state
        if not is_live:
            return False
        is_local |= local_token is not None and token == local_token
        if parent_job is None:
            break
        ancestor = RunKey(parent_job, to_micros(parent_at))
    state = await state_of(activity)
    return is_local if state is None else bool(state[0])


async def stored_children(conn: psycopg.AsyncConnection[Any], key: RunKey, seqs: Sequence[int]) -> set[int]:
    """Return the numbers of a workflow's activities and children that have a run or a result, among others."""
    cursor = await conn.execute(
        sql.STORED_CHILDREN,
        {
            "partition": key.partition,
            "own_job": own_run(key, 0).job_id,
            "low": own_run(key, min(seqs)).scheduled_at,
            "high": own_run(key, max(seqs)).scheduled_at,
            "job": key.job_id,
            "at": key.scheduled_at,
        },
    )
    return {to_micros(scheduled_at) - key.scheduled_us for (scheduled_at,) in await cursor.fetchall()}
