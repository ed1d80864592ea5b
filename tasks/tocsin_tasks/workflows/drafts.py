"""Decisions of a workflow task that are not stored yet, and their division into transactions.

A part has at most MAX_PART_EVENTS or MAX_PART_BYTES, with the runs that its events request. If a part ends between
two decisions of one step, its last event has `more`: a worker that continues from there stores the others.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import pairwise
from operator import itemgetter
from typing import Any

from msgspec import structs

from tocsin.store.workflows.workflow_tasks import ChildRun, WorkflowTask
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import (
    ENDINGS,
    ENDS_OF_REQUESTS,
    INPUTS,
    REQUESTS,
    Event,
    Kind,
    gives_up,
    json_size,
)

MAX_PART_EVENTS = 500
MAX_PART_BYTES = 4 * 1024 * 1024
_ROWS_OF_A_CHILD = 100


@dataclass(slots=True)
class Draft:
    """Events after the first `history` ones, with the runs that they request."""

    history: int
    previous_wake_at: datetime | None
    events: list[Event] = field(default_factory=list)
    child_runs: list[ChildRun] = field(default_factory=list)
    consumed: list[Event] = field(default_factory=list)  # items of the inbox that are part of other events
    unread: list[Event] = field(default_factory=list)
    emitted: list[tuple[int, Any]] = field(default_factory=list)  # see `WorkflowTask`

    def add(self, inputs: Sequence[Event], events: Sequence[Event]) -> None:
        """Add the events with which the workflow has answered these inputs."""
        if items := [event for event in inputs if event.item]:
            merged = _merged_signals(events)
            self.consumed += [event for event in items if id(event.data) in merged]
            self.unread += unrecorded(items, events)
        self.events += events

    def parts(self, workflow: Execution) -> list[WorkflowTask]:
        """Return the workflow tasks to store in order. A new chapter deletes those before the previous one."""
        events = _with_late_signals(self.events, self.unread) if self.unread else self.events
        size = 0
        forget = 0
        for event in events:
            size += event.size
            if event.kind is Kind.CONTINUED:
                forget = workflow.began_before
        for run in self.child_runs:
            size += json_size(run.definition)
        whole = WorkflowTask(
            history=self.history,
            events=tuple(events),
            child_runs=tuple(self.child_runs),
            size=size,
            emitted=tuple(self.emitted),
            consumed=tuple(self.consumed),
            unread=tuple(self.unread),
            wake_at=workflow.wakes_at,
            previous_wake_at=self.previous_wake_at,
            forget=forget,
            cancelled_rows=_rows_of(workflow.pending) if workflow.is_over else 0,
        )
        return (
            [whole]
            if len(events) <= MAX_PART_EVENTS and size < MAX_PART_BYTES
            else self._divide(whole, workflow)
        )

    def _divide(self, whole: WorkflowTask, workflow: Execution) -> list[WorkflowTask]:
        events = list(whole.events)
        is_over = workflow.is_over
        mailbox = workflow.mailbox
        run_sizes = {run.seq: json_size(run.definition) for run in self.child_runs}
        sizes = [event.size + run_sizes.get(event.seq, 0) for event in events]
        bounds = self._bounds(
            events, sizes, may_be_undone=is_over and bool(mailbox.signals or mailbox.updates)
        )
        runs = self._runs_by_part(bounds, is_over) if len(bounds) > 2 else [self.child_runs]
        earlier = structs.replace(whole, unread=(), forget=0, cancelled_rows=0)
        parts = []
        emitted = self.emitted
        for (start, end), child_runs in zip(pairwise(bounds), runs, strict=True):
            part = events[start:end]
            is_last = end == len(events)
            if has_more := not is_last and events[end].kind not in INPUTS:
                part[-1] = replace(part[-1], data=part[-1].data | {"more": True})
            # A worker that continues within a step emits again what follows the stored decisions.
            count = (
                len(emitted)
                if is_last
                else bisect_right(emitted, self.history + end - has_more, key=itemgetter(0))
            )
            items = emitted[:count]
            emitted = emitted[count:]
            parts.append(
                structs.replace(
                    whole if is_last else earlier,
                    history=self.history + start,
                    events=tuple(part),
                    child_runs=tuple(child_runs),
                    size=sum(sizes[start:end]),
                    emitted=tuple(items),
                    consumed=() if start else whole.consumed,
                )
            )
        return parts

    def _bounds(self, events: Sequence[Event], sizes: Sequence[int], *, may_be_undone: bool) -> list[int]:
        """Return the positions at which the parts begin, and the end.

        The script of a repair is not divided, nor is a last step that a message may undo.
        """
        earliest = 0
        if any(event.kind is Kind.REPAIR for event in self.consumed):
            earliest = next((n for n, event in enumerate(events) if "timers" in event.data), len(events))
        inputs = (n for n, event in enumerate(events) if event.kind in INPUTS)
        latest = max(inputs, default=0) if may_be_undone else len(events)
        bounds = [0]
        size = 0
        for n, event_size in enumerate(sizes):
            if earliest < n <= latest and (n - bounds[-1] >= MAX_PART_EVENTS or size >= MAX_PART_BYTES):
                bounds.append(n)
                size = 0
            size += event_size
        return [*bounds, len(events)]

    def _runs_by_part(self, bounds: Sequence[int], has_ended: bool) -> list[list[ChildRun]]:
        """Return the runs of each part, without those that the end of the workflow would cancel immediately."""
        part_of = {
            event.seq: part
            for part, (start, end) in enumerate(pairwise(bounds))
            for event in self.events[start:end]
            if event.kind in REQUESTS
        }
        runs: list[list[ChildRun]] = [[] for _ in bounds[1:]]
        for run in self.child_runs:
            if not (has_ended and run.definition.get("awaited", True)):
                runs[part_of.get(run.seq, 0)].append(run)
        return runs


def unrecorded(inputs: Sequence[Event], events: Sequence[Event]) -> list[Event]:
    """Return the inputs without the items of the inbox that these events contain."""
    recorded = {(event.kind, event.item) for event in events if event.item}
    merged = _merged_signals(events)
    return [
        event for event in inputs if (event.kind, event.item) not in recorded and id(event.data) not in merged
    ]


def _merged_signals(events: Sequence[Event]) -> set[int]:
    """Return the `id` of the data of each signal that has become a part of a chapter's first event."""
    is_first = bool(events) and events[0].kind in (Kind.STARTED, Kind.CONTINUED)
    return {id(signal) for signal in events[0].data.get("signals", ())} if is_first else set()


def _rows_of(requests: Sequence[Event]) -> int:
    return sum(_ROWS_OF_A_CHILD if request.kind is Kind.CHILD_WANTED else 1 for request in requests)


def _with_late_signals(events: Sequence[Event], unread: Sequence[Event]) -> list[Event]:
    """Return the events; an ending lists the unread signals, which a reset or a retry passes on."""
    signals = [event.data for event in unread if event.kind is Kind.SIGNAL]
    if not signals or not events or events[-1].kind not in ENDINGS:
        return list(events)
    *earlier, end = events
    return [*earlier, replace(end, data=end.data | {"signals": [*end.data.get("signals", ()), *signals]})]


def requested(events: Sequence[Event]) -> dict[int, Event]:
    """Return the activities and children to execute, by their numbers: not dropped, reused or withheld."""
    requests: dict[int, Event] = {}
    for event in events:
        if event.kind in REQUESTS and not (event.data.get("reused") or "withheld" in event.data):
            requests[event.seq] = event
        elif gives_up(event) or event.kind in ENDS_OF_REQUESTS.values():
            requests.pop(event.seq, None)
    return requests
