"""Run of a workflow in a test: a history in memory, and a replay every few events. `simulation` schedules it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from itertools import islice
from typing import Any, NamedTuple

from tocsin.workflows.activity_context import ActivityInfo
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.engine import next_attempt
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import ENDINGS, Event, Kind
from tocsin.workflows.options import StartOptions
from tocsin.workflows.values import data


class Emitted(NamedTuple):
    """Item of a stream; `source` is None for the code of the workflow."""

    at: datetime
    value: Any
    source: ActivityInfo | None = None


@dataclass(eq=False, kw_only=True)
class SimulatedRun:
    """Workflow that a test, a client or a parent has started. It has no history until it begins."""

    run_id: str
    workflow_id: str
    workflow: Workflow[..., Any]
    values: data.Arguments
    options: StartOptions
    created_at: datetime
    parent: SimulatedRun | None = None
    seq: int = 0  # of its request in the parent
    started_at: datetime | None = None
    end: Event | None = None
    retry_at: datetime | None = None  # during the backoff after a failed attempt
    is_held: bool = False  # its parent's earlier requests are first, or its concurrency limit is full
    is_in_step: bool = False  # an activity that uses a client lets only the other workflows continue
    history: list[Event] = field(default_factory=list)
    stream: list[Emitted] = field(default_factory=list)
    messages: list[Event] = field(default_factory=list)  # all that were sent to it
    requested: list[Event] = field(default_factory=list)  # activities and children that have not begun
    upcoming: list[Event] = field(default_factory=list)  # their ends
    children: dict[int, tuple[Event, SimulatedRun]] = field(default_factory=dict)  # with their requests
    waiters: list[tuple[SimulatedRun, int]] = field(default_factory=list)  # parents and their requests
    _code_labels: dict[str, str | None] = field(default_factory=dict)
    _attempt_start: int = 0  # position of the first event of this attempt
    _replayed: int = 0  # events in the last replay

    def __post_init__(self) -> None:
        self.execution = Execution(self.workflow, self.run_id)
        self.depth: int = self.parent.depth + 1 if self.parent else 0

    @property
    def status(self) -> str:
        """Status in the API, where a workflow that waits is `scheduled`."""
        return self.end.kind.value if self.end else "scheduled"

    @property
    def labels(self) -> dict[str, str]:
        """Labels of its start and of its code."""
        return self.options.labels | {
            name: text for name, text in self._code_labels.items() if text is not None
        }

    @property
    def limit_key(self) -> str | None:
        """Key of its concurrency limit."""
        limit = self.options.concurrency
        return (limit.key or f" {self.workflow.name}") if limit else None

    def due_at(self, now: datetime) -> datetime | None:
        """Return the time of its next step; None if only another workflow or a message can cause one."""
        if self.end or self.is_held:
            return None
        if self.started_at is None:
            return self.created_at + timedelta(seconds=self.options.delay_sec)
        if self.retry_at or self.requested:
            return self.retry_at or now
        times = (self.execution.wakes_at, *(event.at for event in self.upcoming))
        return min(filter(None, times), default=None)

    def begin(self, now: datetime) -> list[Event]:
        """Pass the first event, with the messages that have waited; return the new events."""
        self.started_at = now
        values = self.values | {"workflowId": self.workflow_id, "context": self.options.context}
        if self.options.timeout_sec is not None:
            values["deadline"] = (now + timedelta(seconds=self.options.timeout_sec)).isoformat()
        early = [replace(message, at=now) for message in self.messages if message.kind is not Kind.QUERY]
        return self.receive([Event(kind=Kind.STARTED, at=now, data=from_json(values)), *early], now)

    def begin_again(self, now: datetime, messages: Sequence[Event] = ()) -> list[Event]:
        """Begin the next attempt; return the new events."""
        chapter = self.history[self.execution.began - 1 :]
        first = next_attempt.first_event(chapter, self.run_id, now, {})
        self.retry_at, self._attempt_start = None, len(self.history)
        self._new_execution()
        return self.receive([first, *messages], now)

    def receive(self, inputs: Sequence[Event], now: datetime) -> list[Event]:
        """Pass inputs to the code, and return the new events. Raises DeterminismError."""
        execution = self.execution
        if execution.deadline is not None and execution.deadline <= now:
            self.history += (events := execution.give_up(next_attempt.TOO_LATE))
        else:
            self.history += (events := execution.answer(inputs))
            self.stream += [Emitted(now, value) for _, value in execution.take_emitted()]
            if len(self.history) >= self._replayed * 1.1 or execution.ended:
                self._replay()
        for event in events:
            self._code_labels |= event.data["labels"] if event.kind is Kind.LABELLED else {}
        if events and events[-1].kind in ENDINGS:
            self._end_attempt(now)
        return events

    def _end_attempt(self, now: datetime) -> None:
        end = self.history[-1]
        policy = self.options.retry_policy
        if policy is not None and self.options.has_attempts:
            elapsed = (now - (self.started_at or now)).total_seconds()
            self.retry_at = next_attempt.retry_time(
                end, self.execution, policy, now=now, elapsed=elapsed, chance=1.0
            )
        if self.retry_at is None:
            self.end = replace(end, at=now)
        else:
            self.history[-1] = replace(end, data=end.data | {"retryAt": self.retry_at.isoformat()})

    def _new_execution(self) -> None:
        self.execution.close()
        self.execution = Execution(self.workflow, self.run_id)
        self.execution.events = self._attempt_start

    def _replay(self) -> None:
        """Continue from the history alone, as another worker would. Raises DeterminismError."""
        self._replayed = len(self.history)
        self._new_execution()
        try:
            self.execution.replay(self.history[self._attempt_start :])
        except DeterminismError as error:
            error.add_note(self._difference(error.place))
            raise

    def _difference(self, place: int) -> str:
        """Describe a decision that differs in a replay: its position, and its values before and after."""
        recorded = self.history[min(place, len(self.history)) - 1]
        repeated = next((event for event in self.execution.pending if event.seq == recorded.seq), None)
        values = (
            f" The first execution requested {_call(recorded)}, the replay {_call(repeated)}."
            if repeated is not None
            else ""
        )
        lines = f" at {lines}" if (lines := self.waiting_lines()) else ""
        return (
            f"Workflow {self.workflow.name} was replayed from its history, as on another worker, and decided "
            f"differently{lines}.{values} Look for a clock, random numbers, a variable of a module or the "
            "order of a set."
        )

    def waiting_lines(self) -> str:
        """Return the waiting lines of the workflow's code, for errors."""
        tasks = self.execution.query("stack", {"args": [], "kwargs": {}})
        lines = (
            line for task in tasks for line in task["waitsIn"][:1] if not line.endswith(" in when_awaited")
        )
        return ", ".join(islice(lines, 3))

    def innermost_awaited(self) -> SimulatedRun:
        """Return the live child that it waits for, also through other children; itself without one."""
        awaited = (
            run for seq, (_, run) in self.children.items() if self.execution.awaits(seq) and not run.end
        )
        child = next((run for run in awaited if run.parent is self), None)
        return child.innermost_awaited() if child else self


def _call(event: Event) -> str:
    """Return an activity or child workflow with its arguments, for errors."""
    args = [
        *map(repr, event.data.get("args", ())),
        *(f"{k}={v!r}" for k, v in event.data.get("kwargs", {}).items()),
    ]
    return f"{event.data.get('name', event.kind)}({', '.join(args)})"
