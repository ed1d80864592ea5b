"""Decisions of one workflow's code: activities, children, timers, side effects, and values that each replay repeats.

Each decision becomes an event of the history, in the order in which the code takes it. Nothing is executed here: a
worker executes activities and children, and `execution` passes their results to the code.
"""

from __future__ import annotations

import asyncio
import random
import uuid
from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any

from tocsin.clock import from_micros
from tocsin.ids import own_run_id
from tocsin.workflows import data, messages
from tocsin.workflows.definitions import Activity, Workflow, activities
from tocsin.workflows.errors import ActivityError, OutsideError, ReadOnlyError, describe, raised_again
from tocsin.workflows.history import NUMBERED, RULES, Event, Kind
from tocsin.workflows.loop import Closed, WorkflowLoop

ONLY_LOOKS = "a query or validator cannot start or wait for anything"
_current: ContextVar[Decisions] = ContextVar("tocsin_workflow")


def current(name: str) -> Decisions:
    """Return the workflow whose code runs. Raises OutsideError outside of workflows."""
    try:
        return _current.get()
    except LookupError:
        raise OutsideError(
            f"{name} is only available in workflows: call it in a function with @workflow"
        ) from None


class ContinueAsNew(BaseException):
    """Raised by `workflow.continue_as_new` to restart the workflow with these arguments."""

    def __init__(self, values: data.Values) -> None:
        super().__init__("the workflow continues as new")
        self.values = values


@dataclass(frozen=True, slots=True)
class Pending:
    """Activity or child workflow in progress."""

    request: Event
    future: asyncio.Future[Any]
    returns: Callable[..., Any] | None  # the function whose annotation is the type of the result


class Decisions(ABC):
    """Decisions of the workflow that is the run `run_id`."""

    def __init__(self, workflow: Workflow[..., Any], run_id: str) -> None:
        self.workflow, self.run_id = workflow, run_id
        self.events = 0  # number of the last event in the history
        # Value of `events` at the last input; counts this chapter only, see `history.RULES`.
        self.events_seen = 0
        self.chapter, self.rules = 1, RULES
        self.deadline: datetime | None = None  # the worker ends the workflow at this time
        self.ended = False
        self._replaying = False
        # Number of decisions after the last input of a history with an open end.
        self._open_after: int | None = None
        self._decided: deque[Event] = deque()  # neither stored nor compared yet
        self._seq = 0
        self._notes: dict[int, dict[str, Any]] = {}  # recorded side effects by their number
        self._changes: dict[int, set[str]] = defaultdict(set)  # patches in the history, by chapter
        self._looking = ""  # error for changes by the running function, if it is read-only
        self._clear()

    def _clear(self, now: float = 0.0) -> None:
        """Reset the state for a new chapter."""
        self._pending: dict[int, Pending] = {}
        self._timers: dict[int, tuple[datetime, asyncio.TimerHandle]] = {}
        self._timer_seqs: dict[int, int] = {}  # by the handle's identity
        self._loop = WorkflowLoop(self)  # type: ignore[abstract]  # the omitted methods are not available in workflows
        self._loop.now = now
        self._conditions: list[tuple[Callable[[], object], asyncio.Future[Any]]] = []
        self._patched: dict[str, bool] = {}
        self._handling: set[asyncio.Task[Any]] = set()  # running functions of signals and updates
        self._random: random.Random | None = None
        self._seed = self.run_id
        self.handlers = messages.Handlers()
        self._context: Context = copy_context()
        self._context.run(_current.set, self)

    @property
    def is_replaying(self) -> bool:
        """Whether the code repeats decisions of its history."""
        return self._replaying and (self._open_after is None or len(self._decided) < self._open_after)

    def _task(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task of the workflow."""
        return self._context.run(self._loop.create_task, work)

    def _handler_task(self, work: Coroutine[Any, Any, Any]) -> None:
        """Start a task that handles a signal or an update."""
        task = self._task(work)
        self._handling.add(task)
        task.add_done_callback(self._handling.discard)

    @property
    def all_handlers_finished(self) -> bool:
        """Whether no function of a signal or an update is still running."""
        return not self._handling

    @property
    def other_handlers_run(self) -> bool:
        """Whether a function of a signal or an update is running in another task than the caller's."""
        return any(
            not task.done() and task is not asyncio.current_task(self._loop) for task in self._handling
        )

    @property
    def now(self) -> datetime:
        """Time of the last input."""
        return from_micros(round(self._loop.now * 1_000_000))

    @property
    def wakes_at(self) -> datetime | None:
        """Time at which the next timer fires or the deadline ends the workflow."""
        times = [at for at, _ in self._timers.values()] + ([self.deadline] if self.deadline else [])
        return None if self.ended else min(times, default=None)

    @property
    def pending(self) -> list[Event]:
        """Activities and children that were requested and have not ended."""
        return [each.request for each in self._pending.values()]

    def due(self, now: datetime) -> list[Event]:
        """Return the expired timers as inputs."""
        timers = sorted((at, seq) for seq, (at, _) in self._timers.items() if at <= now)
        return [Event(kind=Kind.TIMER_FIRED, at=now, data={"seq": seq}) for _, seq in timers]

    # Checks before a decision.

    def may_decide(self) -> None:
        """Raise ReadOnlyError in a read-only function, and OutsideError in code of another workflow."""
        if self._looking:
            raise ReadOnlyError(self._looking)
        if self._loop.closed:
            raise Closed
        if not self._loop.is_at_work:
            raise OutsideError("this workflow is not running: its code was called by another one")

    @contextmanager
    def looking(self, refusal: str) -> Iterator[None]:
        """Make the code inside read-only, and restore the random number generator afterwards."""
        before, self._looking = self._looking, refusal
        state = self._random.getstate() if self._random is not None else None
        try:
            yield
        finally:
            self._looking = before
            if state is None:
                self._random = None
            elif self._random is not None:
                self._random.setstate(state)

    def decide(self, kind: Kind, **fields: Any) -> Event:
        """Add a decision."""
        if kind in NUMBERED:
            self._seq += 1
            fields = {"seq": self._seq, **fields}
        event = Event(kind=kind, at=self.now, data=fields)
        if not (self.ended or self._loop.closed):
            self._decided.append(event)
        return event

    # Activities, children and tasks of other kinds.

    def activity(self, request: Activity[..., Any], values: data.Values) -> asyncio.Future[Any]:
        """Request an activity."""
        options, known = request.options, activities.get(request.name)
        # The worker then finds the options itself.
        is_registered = known is not None and known.options is options
        changed_options = {} if is_registered else options.model_dump(mode="json", exclude_unset=True)
        options_field = {"options": changed_options} if changed_options else {}
        future = self._request(
            Kind.ACTIVITY_WANTED, request.function, name=request.name, **values, **options_field
        )
        seq = self._seq
        if options.schedule_to_start_sec is not None:
            self._limit_duration(future, options.schedule_to_start_sec, self._drop_unstarted, seq)
        if options.schedule_to_close_sec is not None:
            self._limit_duration(future, options.schedule_to_close_sec, self._end_late, seq)
        return future

    def task(self, task: dict[str, Any], options: dict[str, Any]) -> asyncio.Future[Any]:
        """Request a task of another kind: an HTTP call, a container, a Celery task."""
        return self._request(Kind.ACTIVITY_WANTED, None, name=next(iter(task)), task=task, options=options)

    def child(
        self, request: Workflow[..., Any], values: data.Values, *, awaited: bool
    ) -> asyncio.Future[Any]:
        """Request a child workflow."""
        fields = {
            "name": request.name,
            **values,
            "onParentEnd": request.options.on_parent_end,
            "awaited": awaited,
            **request.options.model_dump(
                mode="json", include={"id", "pool", "concurrency"}, exclude_none=True
            ),
        }
        if awaited:
            return self._request(Kind.CHILD_WANTED, request.function, **fields)
        self.may_decide()
        self.decide(Kind.CHILD_WANTED, **fields)
        return self._loop.create_future()

    @property
    def last_run_id(self) -> str:
        """Run ID of the last requested activity or child."""
        return own_run_id(self.run_id, self._seq)

    def _request(self, kind: Kind, returns: Callable[..., Any] | None, **fields: Any) -> asyncio.Future[Any]:
        self.may_decide()
        request, future = self.decide(kind, **fields), self._loop.create_future()
        self._pending[request.seq] = Pending(request, future, returns)
        future.add_done_callback(partial(self._drop_cancelled, request.seq))
        return future

    def _drop_cancelled(self, seq: int, future: asyncio.Future[Any]) -> None:
        """Drop an activity or child whose future was cancelled."""
        if future.cancelled() and self._pending.pop(seq, None) is not None:
            self.decide(Kind.DROPPED, seq=seq)

    def _limit_duration(
        self, future: asyncio.Future[Any], seconds: float, callback: Callable[[int], None], seq: int
    ) -> None:
        timer = self._loop.call_later(seconds, callback, seq)
        future.add_done_callback(lambda _: timer.cancel())

    def _drop_unstarted(self, seq: int) -> None:
        if seq in self._pending:
            self.decide(Kind.DROPPED, seq=seq, unlessStarted=True)

    def _end_late(self, seq: int) -> None:
        if (pending := self._pending.pop(seq, None)) is not None:
            self.decide(Kind.DROPPED, seq=seq)
            # Workflow code may pass this text on, so replays of older histories need the same wording.
            reason = "it took longer than scheduleToClose with all its attempts"
            pending.future.set_exception(
                ActivityError(pending.request.data["name"], "schedule_to_close", reason)
            )

    # Called by the loop.

    @abstractmethod
    def task_ended(self, task: asyncio.Task[Any]) -> None:
        """Handle the end of a task."""

    def start_timer(self, when: float, handle: asyncio.TimerHandle) -> None:
        """Request a timer."""
        fires_at = from_micros(round(when * 1_000_000))
        seq = self.decide(Kind.TIMER_WANTED, fireAt=fires_at.isoformat()).seq
        self._timers[seq], self._timer_seqs[id(handle)] = (fires_at, handle), seq

    def cancel_timer(self, handle: asyncio.TimerHandle) -> None:
        """Remove a timer."""
        self._timers.pop(self._timer_seqs.pop(id(handle), 0), None)

    def _fire(self, seq: int) -> None:
        """Run the callback of a timer, unless the code has cancelled the timer."""
        _, handle = self._timers.pop(seq, (None, None))
        if handle is not None:
            self._timer_seqs.pop(id(handle), None)
            self._loop.fire(handle)

    # Values that are the same in each replay.

    @property
    def random(self) -> random.Random:
        """Random numbers that are the same in each replay. Raises ReadOnlyError in a query or a validator."""
        if self._looking == ONLY_LOOKS:
            raise ReadOnlyError(
                "a query or validator cannot use random numbers: it would change the workflow's next one"
            )
        if self._random is None:
            self._random = random.Random(f"{self._seed}/{self.chapter}")
        return self._random

    def uuid4(self) -> uuid.UUID:
        """Return a random UUID that is the same in each replay."""
        return uuid.UUID(int=self.random.getrandbits(128), version=4)

    def patched(self, change: str) -> bool:
        """Return whether this workflow has a change of its code; see `workflow.patched`."""
        self.may_decide()
        if change not in self._patched:
            recorded = self._changes[self.chapter]
            self._patched[change] = change in recorded or not self.is_replaying
            if self._patched[change] and change not in recorded:
                recorded.add(change)
                self.decide(Kind.PATCHED, name=change)
        return self._patched[change]

    def side_effect(self, function: Callable[[], Any]) -> Any:
        """Return the function's result from its first call, as JSON, or raise its error."""
        self.may_decide()
        seq = self._seq + 1
        if seq not in self._notes:
            with self.looking("a side effect cannot start or wait for anything"):
                self._notes[seq] = _note(function)
        note = self._notes[seq]
        self.decide(Kind.NOTED, **note)
        if "error" in note:
            raise raised_again(note["error"])
        return data.fresh(note["value"])

    def set_labels(self, labels: dict[str, str | None]) -> None:
        """Change labels of the run. Raises ValueError."""
        self.may_decide()
        for name, text in labels.items():
            if (
                not name
                or len(name) > 63
                or not (text is None or (isinstance(text, str) and len(text) <= 255))
            ):
                raise ValueError(f"label {name!r}: write a text of up to 255 characters, not {text!r:.80}")
        self.decide(Kind.LABELLED, labels=labels)

    def until(self, condition: Callable[[], object]) -> asyncio.Future[Any]:
        """Return a future that is done when the condition is true after an input."""
        self.may_decide()
        future = self._loop.create_future()
        self._conditions.append((condition, future))
        return future

    # Signals.

    def take_signals(self, name: str, function: Callable[..., Any]) -> None:
        """Set the function for signals of this name, and pass it those that arrived earlier."""
        self.may_decide()
        self.handlers.signals[name] = function
        for signal in self.handlers.take_early(name):
            if self.rules < 2 or not messages.has_its_variables(function):
                self._handler_task(self._handle(function, signal))
            elif (coroutine := self._call(function, signal)) is not None:
                self._handler_task(self._finish(coroutine, signal))

    async def _handle(self, function: Callable[..., Any], signal: dict[str, Any]) -> None:
        if (coroutine := self._call(function, signal)) is not None:
            await self._finish(coroutine, signal)

    def _call(self, function: Callable[..., Any], signal: dict[str, Any]) -> Coroutine[Any, Any, Any] | None:
        """Call the function of a signal; return the coroutine of an async one. Refuse invalid arguments."""
        try:
            args, kwargs = self.arguments(function, signal)
        except (TypeError, ValueError) as error:
            self.decide(Kind.REFUSED, name=signal["name"], error=str(error))
            return None
        with self._failing_with(signal):
            result = function(*args, **kwargs)
            return result if asyncio.iscoroutine(result) else None
        return None

    async def _finish(self, coroutine: Coroutine[Any, Any, Any], signal: dict[str, Any]) -> None:
        with self._failing_with(signal):
            await coroutine

    @contextmanager
    def _failing_with(self, signal: dict[str, Any]) -> Iterator[None]:
        """Fail the workflow if the function of a signal raises."""
        try:
            yield
        except (ContinueAsNew, asyncio.CancelledError, Closed, GeneratorExit):
            raise
        except BaseException as error:
            self.decide(Kind.FAILED, error=f"signal {signal['name']}: {describe(error)}")
            self.ended = True

    def arguments(
        self, function: Callable[..., Any], values: data.Values
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments for a function of the workflow. Raises TypeError, ValueError.

        Computed defaults, such as an ID, are recorded, so that a replay gets the same ones.
        """
        if self.rules >= 2 and data.computes_defaults(function):
            received = values
            values = self.side_effect(lambda: data.pack(function, *data.unpack(function, received)))
        return data.unpack(function, values)


def _note(function: Callable[[], Any]) -> dict[str, Any]:
    """Call a side effect and return the data of its event."""
    try:
        return {"value": data.to_json(function())}
    except Exception as error:
        return {"value": None, "error": describe(error)}
