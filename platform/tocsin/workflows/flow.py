"""Workflow under test: a history in memory, a clock that only the test changes, and a replay every few events."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Generic, ParamSpec, TypeVar, overload
from uuid import UUID

from tocsin.ids import RunKey, own_run_id
from tocsin.workflows import data, messages
from tocsin.workflows.activity_context import ActivityContext, ActivityInfo, Messenger, NoMessenger
from tocsin.workflows.definitions import Workflow, find, workflows
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.execution import Execution
from tocsin.workflows.history import ENDINGS, Event, Kind
from tocsin.workflows.messages import Method
from tocsin.workflows.repair import outcome_of
from tocsin.workflows.stand_ins import YEARS, Result, execute, execute_child, no_worker, span

START = datetime(2026, 1, 1, tzinfo=UTC)
STEPS = 100_000
RUN_ID = str(RunKey(UUID(int=0), 0))
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class UpdateError(AssertionError):
    """Error: an update was refused or failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(Generic[R]):
    """Ended workflow. `error` is None if it succeeded."""

    workflow: Workflow[..., R]
    history: tuple[Event, ...]
    took: timedelta  # duration in the workflow's own time
    stream: tuple[Any, ...] = ()  # emitted values as JSON, also those of failed attempts

    @property
    def result(self) -> Any:
        """Result as JSON, as commands and the API show it. Raises AssertionError if the workflow failed."""
        assert self.error is None, self.error
        return self.history[-1].data["result"]

    @property
    def value(self) -> R:
        """Result with the type of the function's annotation. Raises AssertionError if the workflow failed."""
        value: R = data.result_of(self.workflow.function, self.result)
        return value

    @property
    def error(self) -> str | None:
        """Text of the exception that ended the workflow, or the reason of its cancellation."""
        return self.history[-1].data.get("error")

    @property
    def cancelled(self) -> bool:
        """Whether the workflow ended by a cancellation."""
        return self.history[-1].kind is Kind.CANCELLED


class Flow(Generic[R]):
    """Workflow under test, created by `start`. Its time passes only in `advance` and `finish`."""

    def __init__(
        self,
        workflow: Workflow[..., R],
        values: data.Values,
        stand_ins: Mapping[str, Callable[..., Any]],
        order: random.Random | None,
        now: datetime = START,
        run_id: str = RUN_ID,
        messenger: Messenger | None = None,
        early_messages: Sequence[Event] = (),
    ) -> None:
        self.now = self._began = now
        self.history: list[Event] = []
        self.stream: list[Any] = []  # see `Done`
        self._workflow, self._stand_ins, self._order, self._run_id = workflow, stand_ins, order, run_id
        self._execution = Execution(workflow, run_id)
        self._messenger = messenger or NoMessenger()
        self._replayed = 0  # events in the last replay
        self._requested: list[Event] = []
        self._upcoming: list[tuple[datetime, Event]] = []
        self._receive(Event(kind=Kind.STARTED, at=now, data=values), *early_messages)

    @property
    def ended(self) -> bool:
        """Whether the workflow has ended."""
        return self.history[-1].kind in ENDINGS

    @property
    def result(self) -> Any:
        """Result as JSON. Raises AssertionError if the workflow failed or has not ended."""
        return self._done().result

    @property
    def value(self) -> R:
        """Result with the type of the function's annotation. Raises AssertionError if it failed or has not ended."""
        return self._done().value

    def advance(self, by: str | timedelta) -> None:
        """Let time pass: `flow.advance("2d")`. Timers and activities that end in this time do so in order."""
        until = self.now + span(by)
        self._run_until(until)
        self.now = until

    def finish(self) -> Done[R]:
        """Let time pass until the workflow ends. Raises AssertionError if it waits forever."""
        self._run_until(self.now + YEARS)
        if not self.ended:
            lines = f" in {lines}" if (lines := self._lines()) else ""
            raise AssertionError(
                f"workflow {self._workflow.name} waits forever{lines}: send the signal or result that it needs"
            )
        return self._done()

    @overload
    def signal(self, name: str, /, *args: Any, **kwargs: Any) -> None: ...
    @overload
    def signal(self, name: Method[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    def signal(self, name: Any = None, /, *args: Any, **kwargs: Any) -> None:
        """Send a signal."""
        self._message(Kind.SIGNAL, messages.pack(name or kwargs.pop("name"), args, kwargs))

    @overload
    def update(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def update(self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def update(self, name: Any = None, /, *args: Any, **kwargs: Any) -> Any:
        """Send an update and return its result.

        Raises UpdateError if it is refused or fails, AssertionError if there is no response.
        """
        name = name or kwargs.pop("name")
        number, update = str(len(self.history)), messages.pack(name, args, kwargs)
        self._message(Kind.UPDATE, {**update, "id": number})
        for _ in range(STEPS):
            for event in self.history:
                if event.kind is Kind.UPDATED and event.data["id"] == number:
                    if "error" in event.data:
                        raise UpdateError(event.data["error"])
                    return messages.result_of(name, event.data["result"])
            if not self._run_next(self.now + YEARS):
                break
        raise AssertionError(f"the workflow has not answered update {update['name']}")

    @overload
    def query(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def query(self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def query(self, name: Any = None, /, *args: Any, **kwargs: Any) -> Any:
        """Return the result of a query. Raises LookupError for an unknown name, and the function's errors.

        The query runs twice. AssertionError is raised if the results differ, because queries must not change the
        workflow.
        """
        name = name or kwargs.pop("name")
        query = messages.pack(name, args, kwargs)
        answer, again = (self._execution.query(query["name"], query) for _ in range(2))
        assert answer == again, (
            f"query {query['name']} changes the workflow: it returned {answer!r:.80}, then {again!r:.80}"
        )
        return messages.result_of(name, answer)

    def cancel(self, reason: str = "cancelled on request") -> None:
        """Request the cancellation of the workflow."""
        self._receive(Event(kind=Kind.CANCEL, at=self.now, data={"reason": reason}))

    def _done(self) -> Done[R]:
        assert self.ended, f"workflow {self._workflow.name} has not ended: call finish()"
        return Done(
            workflow=self._workflow,
            history=tuple(self.history),
            took=self.now - self._began,
            stream=tuple(self.stream),
        )

    def _message(self, kind: Kind, values: dict[str, Any]) -> None:
        assert not self.ended, "the workflow has ended"
        self._receive(Event(kind=kind, at=self.now, data=values))

    def _run_until(self, until: datetime) -> None:
        for _ in range(STEPS):
            if self.ended or not self._run_next(until):
                return
        raise AssertionError(f"the workflow has not ended after {STEPS} steps")

    def _run_next(self, until: datetime) -> bool:
        """Let the next activity, child or timer end; return False if none does until that time."""
        if self._requested:
            place = self._order.randrange(len(self._requested)) if self._order else 0
            self._execute(self._requested.pop(place))
            return True
        if (next_time := self._next_time()) is None or next_time > until:
            return False
        self.now = max(self.now, next_time)
        due = [event for at, event in self._upcoming if at <= self.now]
        self._upcoming = [(at, event) for at, event in self._upcoming if at > self.now]
        self._receive(*due, *self._execution.due(self.now))
        return True

    def _next_time(self) -> datetime | None:
        times = [self._execution.wakes_at, *(at for at, _ in self._upcoming)]
        return min(filter(None, times), default=None)

    def _receive(self, *inputs: Event) -> None:
        written = self._execution.answer(inputs)
        self.history += written
        self.stream += [value for _, value in self._execution.take_emitted()]
        for event in written:
            if event.kind in (Kind.ACTIVITY_WANTED, Kind.CHILD_WANTED):
                self._requested.append(event)
            elif event.kind is Kind.DROPPED:
                self._drop(event)
        if len(self.history) >= self._replayed * 1.1 or self.ended:
            self._replay()

    def _replay(self) -> None:
        """Continue from the history alone, as another worker would. Raises DeterminismError."""
        self._replayed = len(self.history)
        self._execution.close()
        self._execution = Execution(self._workflow, self._run_id)
        try:
            self._execution.replay(self.history)
        except DeterminismError as error:
            error.add_note(self._difference(error.place))
            raise

    def _difference(self, place: int) -> str:
        """Describe a decision that differs in a replay: its position, and its values before and after."""
        recorded = self.history[min(place, len(self.history)) - 1]
        repeated = next((event for event in self._execution.pending if event.seq == recorded.seq), None)
        values = (
            f" The first execution requested {_call(recorded)}, the replay {_call(repeated)}."
            if repeated is not None
            else ""
        )
        lines = f" at {lines}" if (lines := self._lines()) else ""
        return (
            f"Workflow {self._workflow.name} was replayed from its history, as on another worker, and decided "
            f"differently{lines}.{values} Look for a clock, random numbers, a variable of a module or the "
            "order of a set."
        )

    def _lines(self) -> str:
        """Return the waiting lines of the workflow's code, for errors."""
        tasks = self._execution.query("stack", {"args": [], "kwargs": {}})
        lines = (
            line for task in tasks for line in task["waitsIn"][:1] if not line.endswith(" in when_awaited")
        )
        return ", ".join(islice(lines, 3))

    def _drop(self, dropped: Event) -> None:
        self._requested = [event for event in self._requested if event.seq != dropped.seq]
        waiting = [event for _, event in self._upcoming if event.seq == dropped.seq]
        if dropped.data.get("unlessStarted") and not waiting:
            ending = {
                "seq": dropped.seq,
                "reason": "schedule_to_start",
                "error": "no worker started it in time",
            }
            self._upcoming.append((self.now, Event(kind=Kind.ACTIVITY_ENDED, at=self.now, data=ending)))
        elif not dropped.data.get("unlessStarted"):
            self._upcoming = [(at, event) for at, event in self._upcoming if event.seq != dropped.seq]

    def _execute(self, request: Event) -> None:
        """Execute an activity or child workflow and schedule its end."""
        stand_in = self._stand_ins.get(request.data["name"])
        if stand_in is no_worker:
            return
        run_id = own_run_id(self._run_id, request.seq)
        if request.kind is Kind.ACTIVITY_WANTED:
            info = ActivityInfo(
                run_id=run_id, attempt=1, name=request.data["name"], workflow_id=self._execution.workflow_id,
                context=dict(self._execution.context),
            )  # fmt: skip
            context = ActivityContext(
                info, lambda details: None, self._messenger, emit=lambda value, _: self.stream.append(value)
            )
            self._arrive(Kind.ACTIVITY_ENDED, request, *execute(request.with_arguments(), stand_in, context))
            return
        took, result = execute_child(request, stand_in) if stand_in else self._run_child(request, run_id)
        if request.data["awaited"]:
            self._arrive(Kind.CHILD_ENDED, request, took, result)

    def _run_child(self, request: Event, run_id: str) -> tuple[timedelta, Result]:
        workflow = find(workflows, request.data["name"])
        child_id = f"{self._execution.workflow_id}/{request.data.get('id', request.seq)}"
        values = request.data | {"workflowId": child_id, "context": self._execution.context}
        child = Flow[Any](workflow, values, self._stand_ins, self._order, self.now, run_id, self._messenger)
        # A detached child may wait for a signal, which is not an error of its parent.
        if not request.data["awaited"]:
            child._run_until(self.now + YEARS)
            return timedelta(0), {}
        outcome = child.finish()
        end = outcome.history[-1].data
        reason = (
            {} if outcome.error is None else {"reason": "permanent" if end.get("permanent") else "raised"}
        )
        return outcome.took, outcome_of(end) | reason

    def _arrive(self, kind: Kind, request: Event, took: timedelta, result: Result) -> None:
        ends_at = self.now + took
        event = Event(kind=kind, at=ends_at, data={"seq": request.seq, **result})
        if took:
            self._upcoming.append((ends_at, event))
        else:
            self._receive(event)


def _call(event: Event) -> str:
    """Return an activity or child workflow with its arguments, for errors."""
    args = [
        *map(repr, event.data.get("args", ())),
        *(f"{k}={v!r}" for k, v in event.data.get("kwargs", {}).items()),
    ]
    return f"{event.data.get('name', event.kind)}({', '.join(args)})"
