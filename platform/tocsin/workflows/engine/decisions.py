"""Decisions of one workflow's code: activities, children, timers, side effects, and values that each replay repeats.

Each decision becomes an event of the history, in the order in which the code takes it. Nothing is executed here: a
worker executes activities and children, and `execution` passes their results to the code.
"""

from __future__ import annotations

import asyncio
import logging
import random
import uuid
from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from contextvars import Context, copy_context
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum
from functools import lru_cache, partial
from typing import Any, NamedTuple, NoReturn, Self, Unpack, cast

from tocsin.clock import from_micros, to_micros
from tocsin.ids import own_run, own_run_id, parse_run_id
from tocsin.model.policy import is_unrepeatable
from tocsin.workflows import children, messaging
from tocsin.workflows.children import ChildHandle
from tocsin.workflows.definitions import Activity, Workflow, activities, elsewhere, encode_activity_call
from tocsin.workflows.engine.answers import LIVE, Answers, Record
from tocsin.workflows.engine.earlier_calls import (
    Call,
    EarlierCalls,
    call_signature,
    digest_of,
    outcome_of,
    seen_readings,
    text_and_readings,
)
from tocsin.workflows.engine.identity import CallKeys, current_update
from tocsin.workflows.engine.random_numbers import RandomNumbers
from tocsin.workflows.engine.readings import Readings, with_aliases
from tocsin.workflows.engine.repair import REFUSALS, ids_of
from tocsin.workflows.engine.repetitions import Doubt, RepetitionGuard
from tocsin.workflows.engine.reused_outcomes import ReusedOutcomes
from tocsin.workflows.engine.timers import Timers
from tocsin.workflows.errors import (
    ActivityError,
    NotJsonError,
    OutsideError,
    PermanentError,
    ReadOnlyError,
    RepeatError,
    describe,
    raised_again,
    traceback_of,
)
from tocsin.workflows.event_loop.loop import Closed, Interrupted, StoppableFuture, WorkflowLoop
from tocsin.workflows.history.event_data import EventData, Outcome, from_json
from tocsin.workflows.history.events import (
    ENDS_OF_REQUESTS,
    MAX_VALUE_BYTES,
    NUMBERED,
    Event,
    Kind,
    json_size,
    without,
)
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.history.rules import CURRENT_RULES, UNRECORDED_VALUE_LIMIT
from tocsin.workflows.options import ActivityOptions, WorkflowOptions
from tocsin.workflows.values import data
from tocsin.workflows.values.added_fields import RecordClasses
from tocsin.workflows.values.contents import Contents
from tocsin.workflows.values.plain_json import observer

log = logging.getLogger(__name__)
LOGGER_NAME = "tocsin.workflow"  # of `workflow.logger`
_NEVER = datetime(9999, 1, 1, tzinfo=UTC).timestamp()  # later timers, such as `sleep(inf)`, are not stored


class ReadOnly(Enum):
    """Kind of function that takes no decisions, with its name in errors."""

    QUERY = "a query or validator"
    SIDE_EFFECT = "a side effect"


class ContinueAsNew(BaseException):
    """Raised by `workflow.continue_as_new` to restart the workflow with these arguments."""

    def __init__(self, values: data.Arguments) -> None:
        super().__init__("the workflow continues as new")
        self.values = values


@dataclass(frozen=True, slots=True)
class Pending:
    """Activity or child workflow in progress."""

    request: Event
    future: asyncio.Future[Any]
    returns: Callable[..., Any] | None  # the function whose annotation is the type of the result

    @property
    def is_stopping(self) -> bool:
        """Whether the code has cancelled it, and only waits for its end."""
        return isinstance(self.future, StoppableFuture) and self.future.is_stopping


class Position(NamedTuple):
    """Place of a decision in a history."""

    input_number: int
    earlier_decisions: int  # after that input, without the markers of patches


class Decisions(ABC):
    """Decisions of the workflow that is the run `run_id`."""

    def __init__(self, workflow: Workflow[..., Any], run_id: str) -> None:
        self.workflow = workflow
        self.run_id = run_id
        self.workflow_id = run_id
        self.origin = ""  # see `identity`; empty in tests, whose keys are run IDs
        self.context: dict[str, str] = {}
        # New items of the stream, each with the number of the last event before it. They are not events.
        self._emitted: list[tuple[int, Any]] = []
        self.events = 0  # number of the last event in the history
        # Value of `events` at the last input; see `Rules.counts_events_by_chapter`.
        self.events_seen = 0
        self.chapter = 1
        self.rules = CURRENT_RULES
        self.deadline: datetime | None = None  # the worker ends the workflow at this time
        self.ended = False
        self._answers = LIVE
        self._record = Record()
        self._decided: deque[Event] = deque()  # neither stored nor compared yet
        self._seq = 0
        self._input_number = 0  # of the last input
        self._classes = RecordClasses()
        self._asked_patches: set[tuple[int, str]] = set()  # chapter and name of those that the code has taken
        self._seq_after_error = 0  # number of the request that follows invalid unrecorded arguments
        # Differs from `run_id` in a history that a reset has copied from another run.
        self.own_run_id = self.last_run_id = run_id
        self._own_key = parse_run_id(run_id)
        self._read_only: ReadOnly | None = None  # set while such a function runs
        self._is_in_condition = False  # a condition of `until` runs, which is outside of the loop
        self._has_lost_decision = False  # a task has decided something after the workflow's end
        self._clear()

    def _clear(self, now: float = 0.0) -> None:
        """Reset the state for a new chapter."""
        self._pending: dict[int, Pending] = {}
        self._timers, self._keys = Timers(), CallKeys()
        self.readings = Readings()
        self.earlier_calls = EarlierCalls((), self._classes, self.readings)
        self.guard = RepetitionGuard()
        self._outcomes = ReusedOutcomes()
        # Cancelled requests whose ends the code waits for, by the number of the input that has cancelled them.
        self._stopping: dict[int, dict[int, StoppableFuture]] = defaultdict(dict)
        self._jumps: list[dict[str, Any]] = []  # of this step
        self._before_jump: tuple[float, str] | None = None
        self._seq_before_step = self._seq
        self._checks = 0
        self._is_volatile = False  # the code has read its clock or random numbers in this step
        self._has_unrecorded_reading = False  # it has done so since its last request
        self.is_large = False  # the last input had `long`
        self.loop = WorkflowLoop(self)  # type: ignore[abstract]  # the omitted methods are not available in workflows
        self.loop.now = now
        self._conditions: list[tuple[Callable[[], object], asyncio.Future[Any]]] = []
        self._patched: dict[str, bool] = {}
        self._seed = self.run_id
        self._numbers = RandomNumbers(f"{self._seed}/{self.chapter}")
        self._has_own_seeds = False  # of the last repair; see `alignment`
        self._context: Context = copy_context()
        self._context.run(observer.set, self._note_classes)
        self.is_leaving = False  # the code has computed the arguments of the next chapter

    @property
    @abstractmethod
    def is_repaired(self) -> bool:
        """Whether the chapter has or gets a repair that may meet earlier calls."""

    @property
    def _compares_values(self) -> bool:
        return not self._answers.is_live or bool(self.earlier_calls)

    def _note_classes(self, contents: Contents) -> None:
        """Keep the classes in a value that may be compared with a recorded one."""
        if self._compares_values:
            self._classes.note(contents)

    def _note_input[T](self, value: T) -> T:
        """Return a decoded input, and keep the values of its fields for comparisons."""
        if self._compares_values:
            self._classes.note_input(value)
        return value

    def continue_in(self, mode: Answers) -> None:
        """Change the source of the code's answers."""
        self._answers = mode

    @property
    def is_replaying(self) -> bool:
        """Whether the code repeats decisions of its history."""
        return self._answers.repeats(len(self._decided))

    @property
    def position(self) -> Position:
        """Position of the next decision of a replay."""
        return Position(self._input_number, len(self._decided))

    def start_task(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task of the workflow."""
        return self._context.run(self.loop.create_task, work)

    def call[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function with the context variables of the workflow's code."""
        return self._context.run(function, *args)

    def call_read_only(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a function that must not change the workflow."""
        readings = self._is_volatile, self._has_unrecorded_reading
        try:
            with self.looking(ReadOnly.QUERY):
                return self.call(function, *args)
        finally:
            self._is_volatile, self._has_unrecorded_reading = readings

    @property
    @abstractmethod
    def is_finishing(self) -> bool:
        """Whether only functions of signals and updates still run before the next chapter."""

    @property
    def now(self) -> datetime:
        """Time of the last input."""
        return from_micros(round(self.loop.now * 1_000_000))

    @property
    def wakes_at(self) -> datetime | None:
        """Time at which the next timer fires or a deadline ends the workflow."""
        times = [at for at in (self._timers.earliest, self.deadline, self.guard.deadline) if at is not None]
        return None if self.ended else min(times, default=None)

    @property
    def pending(self) -> list[Event]:
        """Activities and children that were requested and have not ended."""
        return [pending.request for pending in self._pending.values()]

    def awaits(self, seq: int) -> bool:
        """Return whether the activity or child of this number is pending, and no repair has stopped at it."""
        return seq in self._pending and seq not in self.guard.stops

    def with_current_arguments(self, recorded: Event) -> Event:
        """Return a pending request of the history; arguments that it lacks are those of the replayed code."""
        if "recordArgs" not in recorded.data:
            return recorded
        call = self._pending[recorded.seq].request.with_arguments().data
        return replace(recorded, arguments={"args": call["args"], "kwargs": call["kwargs"]})

    def due(self, now: datetime) -> list[Event]:
        """Return the expired timers as inputs."""
        return [Event(kind=Kind.TIMER_FIRED, at=now, data={"seq": seq}) for seq in self._timers.due(now)]

    # Checks before a decision.

    def may_decide(self) -> None:
        """Raise ReadOnlyError in a read-only function, and OutsideError in code of another workflow."""
        if self._read_only:
            raise ReadOnlyError(f"{self._read_only.value} cannot start or wait for anything")
        if self.loop.closed:
            raise Closed
        if not self.loop.is_at_work:
            raise OutsideError("this workflow is not running: its code was called by another one")

    @contextmanager
    def looking(self, kind: ReadOnly) -> Iterator[None]:
        """Make the code inside read-only, and restore the random number generator afterwards."""
        before = self._read_only
        self._read_only = kind
        try:
            with self._numbers.restored():
                yield
        finally:
            self._read_only = before

    def checked[T](self, encode: Callable[..., T], *args: Any) -> T:
        """Encode or check a value of the code, and record a refusal. Raises NotJsonError, PermanentError.

        A replay raises the recorded refusals and no others, so a later release can refuse more, or in other words.
        """
        is_outside = self._read_only or self._is_in_condition or not self.loop.is_at_work
        if is_outside or not self.rules.records_refusals:
            return encode(*args)
        self._checks += 1
        note = self._record.note_after(self._input_number, self._seq + 1)
        if note is None or note.get("check") != self._checks:
            is_accepted = self._answers.is_replay and self.is_replaying
            token = data.is_accepted.set(is_accepted)
            try:
                return encode(*args)
            except PermanentError as refusal:
                if is_accepted:  # the code has changed, which the comparison with the history reports
                    raise
                note = {"value": str(refusal), "type": type(refusal).__name__, "check": self._checks}
            finally:
                data.is_accepted.reset(token)
        self.decide(Kind.NOTED, **note)
        error = (NotJsonError if note["type"] == NotJsonError.__name__ else PermanentError)(note["value"])
        self.loop.causes.note(error, -self._seq)
        raise error

    def within_limit[T](self, value: T, subject: str, payload: Payload | None = None) -> T:
        """Return the JSON value for an event. Raises PermanentError if it is too large."""
        limit = MAX_VALUE_BYTES if self.rules.records_refusals else UNRECORDED_VALUE_LIMIT
        return (
            self.checked(_within_limit, value, subject, limit, payload)
            if self.rules.limits_value_size
            else value
        )

    def decide(self, kind: Kind, arguments: Any = None, **fields: Unpack[EventData]) -> Event:
        """Add a decision. `arguments` are those of an activity that does not record them."""
        if kind in NUMBERED:
            self._seq += 1
            block = self.loop.causes.cleanup()
            fields = {"seq": self._seq, **fields}
            if block:
                fields["cleanup"] = block
        event = Event(kind=kind, at=self.now, data=fields, arguments=arguments)
        if not (self.ended or self.loop.closed):
            self._decided.append(event)
        elif not self.loop.closed and kind is not Kind.DROPPED:
            self._has_lost_decision = True
        if self._jumps or self._answers.is_repair:
            self._jump()
        return event

    def _jump(self) -> None:
        """Give code that passes the place of its failure the time and the run of the repair, until the step ends.

        The step's input records the jump, with the number of decisions before it. Later steps of the script keep
        their times, so that other tasks compute the same arguments as before.
        """
        decided = self._seq - self._seq_before_step
        self._jumps.extend({"after": decided, **jump} for jump in self._answers.jumps())
        for jump in self._jumps:
            if jump["after"] <= decided:
                self._before_jump = self._before_jump or (self.loop.now, self.run_id)
                self.loop.now = max(self.loop.now, to_micros(datetime.fromisoformat(jump["at"])) / 1_000_000)
                self.run_id = jump["run"]

    def fail(self, error: BaseException, prefix: str = "") -> None:
        """End the workflow with an exception of its code."""
        fields: EventData = {"error": prefix + describe(error)}
        if isinstance(error, PermanentError):
            fields["permanent"] = True
        if (details := data.details_of(error)) is not None:
            fields["details"] = details
        if isinstance(error, ActivityError) and error.type:
            fields["type"] = error.type
        if not self._answers.is_replay:
            fields |= from_json({"traceback": traceback_of(error), **self.loop.causes.of(error)})
        if self.must_log(error):
            log.error(
                "workflow_failed workflow=%s run_id=%s", self.workflow.name, self.own_run_id, exc_info=error
            )
        self.decide(Kind.FAILED, **fields)
        self.ended = True

    def answer_before_end(self, answer: EventData) -> None:
        """Record the outcome of an update that has finished in the last step, after the main function.

        The update of a failed workflow stays open for a repair. So does one whose requests may have been discarded.
        """
        ending = self._decided[-1].kind if self._decided else None
        if ending in (Kind.SUCCEEDED, Kind.CANCELLED) and not self._has_lost_decision:
            self._decided.insert(-1, Event(kind=Kind.UPDATED, at=self.now, data=answer))

    def must_log(self, error: BaseException) -> bool:
        """Return whether an exception of the team's code is new, and not one of a replay or of an interruption."""
        return not (self.is_replaying or self.loop.closed or isinstance(error, Interrupted))

    # Activities, children and tasks of other kinds.

    def activity(
        self, request: Activity[..., Any], values: data.Arguments, payload: Payload | None = None
    ) -> asyncio.Future[Any]:
        """Request an activity. `payload` is that of its arguments."""
        options = request.options
        definition = activities.get(request.name)
        # The worker then finds the options itself.
        is_registered = definition is not None and definition.options is options
        changed_options = {} if is_registered else options.model_dump(mode="json", exclude_unset=True)
        options_field = (
            {"options": changed_options} if changed_options or request.function is elsewhere else {}
        )
        fields = {"name": request.name, **values, **options_field}
        future = self._request(request.function, fields, options, payload)
        self._limit_waiting(future, options)
        return future

    def _limit_waiting(self, future: asyncio.Future[Any], options: ActivityOptions) -> None:
        """Start the timers of the last request."""
        seq = self._seq
        if options.schedule_to_start_sec is not None:
            self._limit_duration(future, options.schedule_to_start_sec, self._drop_unstarted, seq)
        if options.schedule_to_close_sec is not None:
            self._limit_duration(future, options.schedule_to_close_sec, self._end_late, seq)

    def unrecorded_activity(
        self, request: Activity[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> asyncio.Future[Any]:
        """Request an activity whose event has only a digest of the arguments, by which a repair finds the call.

        A replay does not encode the arguments if the activity has ended, unless the event has `afterError`: then an
        earlier call with this number must raise its error again.
        """
        seq = self._seq + 1
        fields = {"recordArgs": False, **({"afterError": True} if seq == self._seq_after_error else {})}
        digest = self._record.digests.pop(seq, None)
        try:
            # Also without encoding, so that the later checks of this step keep their numbers.
            if payload := self.checked(
                lambda: None if digest else encode_activity_call(request, args, kwargs)
            ):
                values = {"digest": digest_of(payload.fields), "arguments": payload.fields}
                return self.activity(request, fields | values, payload)
            return self.activity(request, fields | {"digest": digest})
        except Exception:
            self._seq_after_error = seq
            raise

    def task(self, task: dict[str, Any], options: ActivityOptions, name: str = "") -> asyncio.Future[Any]:
        """Request a task of another kind: an HTTP call, a container, a Celery task. The default name is the kind."""
        document = options.model_dump(mode="json", exclude_unset=True)
        fields = {"name": name or next(iter(task)), "task": task, "options": document}
        future = self._request(None, fields, options)
        has_limit = options.schedule_to_start_sec is not None or options.schedule_to_close_sec is not None
        # Histories before 0.4.0 have no timers for tasks.
        if has_limit and self.patched("tocsin: limits of tasks"):
            self._limit_waiting(future, options)
        return future

    def child(
        self, request: Workflow[..., Any], values: data.Arguments, *, awaited: bool
    ) -> asyncio.Future[Any]:
        """Request a child workflow."""
        if awaited:
            return self._await_child(request, values, request.options)
        fields = {
            "name": request.name,
            **values,
            **children.request_fields(request.options, request.name),
            "awaited": False,
        }
        seq = self._decide_request(Kind.CHILD_WANTED, fields).seq
        self.last_run_id = self._record.ids.get(seq, {}).get("runId") or own_run_id(self.run_id, seq)
        return self.loop.create_future()

    async def start_child(self, request: Workflow[..., Any], values: data.Arguments) -> ChildHandle[Any]:
        """Request a child workflow, and return its handle."""
        handle = self._await_child(request, values, children.with_handle(request.options))
        await messaging.wait_for_start(self, handle, self._seq)
        return handle

    def _await_child(
        self, request: Workflow[..., Any], values: data.Arguments, options: WorkflowOptions
    ) -> ChildHandle[Any]:
        fields = {
            "name": request.name,
            **values,
            **children.request_fields(options, request.name),
            "awaited": True,
        }
        event = self._decide_request(Kind.CHILD_WANTED, fields)
        handle: ChildHandle[Any] = ChildHandle(
            self.loop, partial(self._stop, event.seq) if options.wait_for_stop else None
        )
        handle.id = children.id_of(event.data, self.workflow_id)
        self._await(event, handle, request.function)
        return handle

    def _decide_request(
        self,
        kind: Kind,
        fields: dict[str, Any],
        options: ActivityOptions | None = None,
        payload: Payload | None = None,
    ) -> Event:
        self.may_decide()
        values = (
            without(fields, "arguments") | fields.get("arguments", {}) if "arguments" in fields else fields
        )
        self.within_limit(values, f"the arguments of {fields['name']}", payload)
        seq = self._seq + 1
        if self._is_volatile or self._has_unrecorded_reading:
            fields["volatile"] = True
            self._has_unrecorded_reading = False
        is_new = seq > self._record.last_request
        has_earlier_calls = self._answers.is_repair or bool(self.earlier_calls)
        earlier = self._identify(kind, fields, seq) if has_earlier_calls else None
        self.loop.causes.work_started()
        if ids := self._record.ids.get(seq, {}):
            self._keys.reserve(ids)
        elif self.origin and is_new:
            ids = self._new_key(kind, fields, seq)
        contested: set[str] = set()
        readings = text_and_readings(kind, fields)[1] if self.is_repaired else []
        if self.is_repaired:
            aliases, contested = self._aliases(readings, ids, earlier, is_new=is_new)
            ids = ids | {"aliases": aliases} if aliases else ids
        request = self.decide(kind, **fields, **ids)
        if payload is not None and payload.texts and "aliases" not in ids:
            request.attach(payload)
        if readings and is_new and earlier is None:
            self.readings.note_new_request(request, readings, contested)
        if "withheld" in ids:
            self.guard.note_withheld(request)
        elif has_earlier_calls or self.guard.recording:
            is_repeatable = options is not None and _is_repeatable(options)
            self.guard.note_request(
                request, earlier, Doubt(request, is_repeatable, contested) if is_new else None
            )
        return request

    def _aliases(
        self, readings: list[str], ids: dict[str, Any], earlier: Call | None, *, is_new: bool
    ) -> tuple[dict[str, str], set[str]]:
        """Return the aliases of a request, and its UUIDs that may belong to other work; see `readings`."""
        if not is_new:
            aliases = ids.get("aliases", {})
        elif earlier is not None:
            aliases = self.readings.of_repeated_call(readings, seen_readings(earlier))
        else:
            aliases = self.readings.of_new_call(readings, self.own_run_id)
        unused = set() if earlier else self.readings.unused(readings) - aliases.keys()
        contested = set(filter(self.earlier_calls.has_had, unused))
        self.readings.note_request(readings, aliases, contested)
        if earlier is not None or not is_new:
            self.readings.note_fixed(readings)
        return aliases, contested

    def seen_by_services[T](self, value: T) -> T:
        """Return JSON that leaves the chapter, with the readings that a repair has kept."""
        self.readings.replace_claimed(self.own_run_id)
        return cast(T, with_aliases(value, self.readings.aliases)) if self.readings.aliases else value

    def _new_key(self, kind: Kind, fields: dict[str, Any], seq: int) -> dict[str, Any]:
        """Return the fields that identify new work."""
        reset_run = None if self.own_run_id == self._seed else self.own_run_id
        place = current_update.get() or self.chapter
        key = self._keys.new(self.origin, reset_run, place, call_signature(kind, fields))
        if kind is Kind.CHILD_WANTED:
            return {"origin": key}
        return {"runId": key, "firstRun": str(own_run(self._own_key, seq)) if self._own_key else ""}

    def _identify(self, kind: Kind, fields: dict[str, Any], seq: int) -> Call | None:
        """Return the earlier call that a request repeats, and give the request its key and its outcome."""
        request = fields | {"cleanup": self.loop.causes.cleanup(), "at": self.now}
        ids = self._record.ids
        if seq <= self._record.last_request:
            call = self.earlier_calls.take_recorded(ids.get(seq, {}).get("runId", ""), request)
        elif self._answers.is_repair:
            call = self._answers.request(kind, request, seq)
        else:
            call = self.earlier_calls.take(kind, request)
        if call is None:
            return None
        ids.setdefault(seq, ids_of(call))
        # A script has the outcomes of its calls among its steps.
        if "reused" in ids[seq] and outcome_of(call) and not self._answers.is_repair:
            self._outcomes.add(seq, outcome_of(call))
        return call

    def _request(
        self,
        returns: Callable[..., Any] | None,
        fields: dict[str, Any],
        options: ActivityOptions,
        payload: Payload | None = None,
    ) -> asyncio.Future[Any]:
        request = self._decide_request(Kind.ACTIVITY_WANTED, fields, options, payload)
        stop = partial(self._stop, request.seq)
        future = StoppableFuture(self.loop, stop) if options.wait_for_stop else self.loop.create_future()
        self._await(request, future, returns)
        return future

    def _await(self, request: Event, future: asyncio.Future[Any], returns: Callable[..., Any] | None) -> None:
        self._pending[request.seq] = Pending(request.without_payload(), future, returns)
        future.add_done_callback(partial(self._drop_cancelled, request.seq))

    def _stop(self, seq: int, future: StoppableFuture) -> bool:
        """Ask a cancelled activity or child to stop; return whether the code must wait for its end."""
        if seq not in self._pending or self.ended or self.loop.closed:
            return False
        is_child = self._pending[seq].request.kind is Kind.CHILD_WANTED
        self.decide(Kind.DROPPED, seq=seq, waits="child" if is_child else "activity")
        self._stopping[self._input_number][seq] = future
        return True

    def _pass_cancellations(self) -> bool:
        """Pass on the cancellations of a step whose work has all stopped; return whether there was one.

        They arrive together, because `asyncio.gather` ends with the first one.
        """
        for number, futures in self._stopping.items():
            if self._pending.keys().isdisjoint(futures):
                for future in self._stopping.pop(number).values():
                    future.cancel()
                return True
        return False

    def _drop_cancelled(self, seq: int, future: asyncio.Future[Any]) -> None:
        """Drop an activity or child whose future was cancelled."""
        if future.cancelled() and self._pending.pop(seq, None) is not None:
            self.decide(Kind.DROPPED, seq=seq)

    def _limit_duration(
        self, future: asyncio.Future[Any], seconds: float, callback: Callable[[int], None], seq: int
    ) -> None:
        timer = self.loop.call_later(seconds, callback, seq)
        future.add_done_callback(lambda _: timer.cancel())

    def _drop_unstarted(self, seq: int) -> None:
        if seq in self._pending:
            self.decide(Kind.DROPPED, seq=seq, unlessStarted=True)

    def _end_late(self, seq: int) -> None:
        if (pending := self._pending.pop(seq, None)) is not None:
            self.decide(Kind.DROPPED, seq=seq)
            # Workflow code may pass this text on, so replays of older histories need the same wording.
            reason = "it took longer than scheduleToClose with all its attempts"
            if not pending.is_stopping:
                self._raise_in(pending, {"reason": "schedule_to_close", "error": reason})

    def _raise_in(self, pending: Pending, failure: Outcome) -> None:
        """Pass the failure of an activity or child to the code that awaits it."""
        reason = failure.get("reason", "")
        text = failure["error"]
        details = data.fresh(failure.get("details"))
        error: Exception
        if reason in REFUSALS:  # not an ActivityError, which the code may answer with a fallback
            error = RepeatError(text)
        else:
            error = ActivityError(
                pending.request.data["name"], reason, text, details, type=failure.get("type", "")
            )
        self.loop.causes.note(error, pending.request.seq)
        pending.future.set_exception(error)

    # Called by the loop.

    @abstractmethod
    def continue_as_new(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> NoReturn:
        """End the chapter; the next one gets these arguments."""

    @abstractmethod
    def task_ended(self, task: asyncio.Task[Any], error: BaseException | None) -> None:
        """Handle the end of a task, and its exception."""

    def start_timer(self, when: float, handle: asyncio.TimerHandle) -> None:
        """Request a timer."""
        if when >= _NEVER:
            return
        fires_at = from_micros(round(when * 1_000_000))
        now = self.now
        self._answers.timer(fires_at.isoformat(), self._seq + 1)
        seq = self.decide(Kind.TIMER_WANTED, fireAt=fires_at.isoformat()).seq
        self._timers.add(seq, fires_at, fires_at - now, handle)
        self._numbers.note_timer_started(seq)

    def cancel_timer(self, handle: asyncio.TimerHandle) -> None:
        """Remove a timer."""
        self._timers.cancel(handle, self.loop.now)

    # Values that are the same in each replay.

    def volatile(self) -> Self:
        """Note that the code reads a value that it may not get again after a repair."""
        self._is_volatile = self._has_unrecorded_reading = True
        return self

    @property
    def random(self) -> random.Random:
        """Random numbers that are the same in each replay. Raises ReadOnlyError in a query or a validator."""
        return self._read_numbers().generator

    def _read_numbers(self) -> RandomNumbers:
        if self._read_only is ReadOnly.QUERY:
            raise ReadOnlyError(
                "a query or validator cannot use random numbers: it would change the workflow's next one"
            )
        self.volatile()
        return self._numbers

    def uuid4(self) -> uuid.UUID:
        """Return a random UUID that is the same in each replay."""
        value = self._read_numbers().uuid4()
        if self.is_repaired:
            self.readings.note_uuid(value)
        return value

    def _with_own_seed(self, event: Event) -> Event:
        """Return an input from outside. The end of new work gets a seed while a repair has calls to reach."""
        if (
            self._has_own_seeds
            and self.earlier_calls
            and event.kind in ENDS_OF_REQUESTS.values()
            and event.seq in self._pending
        ):
            # Counted, so that code after concurrent calls draws the numbers of its rehearsal, whichever ends last.
            seed = f"{self.own_run_id}/{self._numbers.seed_count}"
            return replace(event, data=event.data | {"seed": seed})
        return event

    def _with_draws(self, event: Event) -> Event:
        """Return the input with the random numbers of its step. Those of a next chapter go into its first event."""
        if not ((drawn := self._numbers.drawn) and self.rules.records_draws):
            return event
        for decision in reversed(self._decided):
            if decision.kind is Kind.CONTINUED and "more" not in decision.data:
                decision.data["drawn"] = drawn
                return event
        return replace(event, data=event.data | {"drawn": drawn})

    def patched(self, change: str, *, is_deprecated: bool = False) -> bool:
        """Return whether this workflow has a change of its code; see `workflow.patched`."""
        if not self._is_in_condition:
            self.may_decide()
        if change not in self._patched:
            recorded = self._record.patches[self.chapter]
            self._patched[change] = (
                change in recorded or self._answers.has_patch(change) or not self.is_replaying
            )
            if self._patched[change]:
                self._asked_patches.add((self.chapter, change))
            if self._patched[change] and change not in recorded:
                recorded.add(change)
                marker: EventData = {"name": change} if is_deprecated else {"name": change, "required": True}
                self.decide(Kind.PATCHED, **marker)
        return self._patched[change]

    def side_effect(self, function: Callable[[], Any], args: Any = None) -> Any:
        """Return the function's result from its first call, as JSON, or raise its error.

        `args` are the values that the result depends on. A replay compares them, and a repair calls the function
        again if they were corrected.
        """
        self.may_decide()
        recorded = self._record.notes.get(self._seq + 1) or self._answers.note(args)
        note = recorded or self._note(function)
        return self._decide_note(note | {"args": args} if args else note)

    def _decide_note(self, note: EventData) -> Any:
        self.volatile()
        self.decide(Kind.NOTED, **note)
        if "error" in note:
            error = raised_again(note["error"])
            self.loop.causes.note(error, -self._seq)
            raise error
        return data.fresh(note["value"])

    def _note(self, function: Callable[[], Any]) -> EventData:
        """Call a side effect and return the data of its event."""
        try:
            with self.looking(ReadOnly.SIDE_EFFECT):
                return {"value": self.within_limit(data.to_json(function()), "the result of a side effect")}
        except Exception as error:
            log.exception("side_effect_failed workflow=%s run_id=%s", self.workflow.name, self.own_run_id)
            return {"value": None, "error": describe(error)}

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

    def emit(self, value: Any) -> None:
        """Add a JSON value to the stream, unless this is a replay."""
        self.may_decide()
        if not (self.is_replaying or self.ended):
            self._emitted.append((self.events + len(self._decided), value))

    def take_emitted(self) -> list[tuple[int, Any]]:
        """Remove and return the new items of the stream."""
        emitted = self._emitted
        self._emitted = []
        return emitted

    def until(self, condition: Callable[[], object]) -> asyncio.Future[Any]:
        """Return a future that is done when the condition is true after an input."""
        self.may_decide()
        future = self.loop.create_future()
        self._conditions.append((condition, future))
        return future

    def arguments(
        self, function: Callable[..., Any], values: Mapping[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments for a function of the workflow. Raises TypeError, ValueError.

        Computed defaults, such as an ID, are recorded, so that a replay gets the same ones. A replay follows the
        history, whose release may not have had the same fields.
        """
        if not self.rules.records_defaults:
            return data.unpack(function, values)

        def complete() -> data.Arguments:
            return data.pack(function, *data.unpack(function, values))

        recorded = self._record.note_after(self._input_number, self._seq + 1)
        if _has_arguments(self._answers.next_note(recorded), function):
            values = self.side_effect(complete)
        elif data.computes_defaults(function) and (self._answers.is_repair or not self.is_replaying):
            self.may_decide()
            values = self._decide_note(self._note(complete) | {"of": function.__name__})
        return self._note_input(data.unpack(function, values))


@lru_cache(1000)
def _is_repeatable(options: ActivityOptions) -> bool:
    return not is_unrepeatable(options.retry_policy.model_dump(mode="json", by_alias=True))


def _within_limit[T](value: T, subject: str, limit: int, payload: Payload | None) -> T:
    if not data.is_accepted.get() and (size := json_size(value, payload)) > limit:
        raise PermanentError(
            f"{subject}: {size} bytes of JSON, more than the limit of {limit}. "
            "Store the data elsewhere and pass its key, or split it into batches."
        )
    return value


def _has_arguments(note: EventData | None, function: Callable[..., Any]) -> bool:
    """Return whether a side effect has recorded the arguments of a function. Earlier releases wrote no `of`."""
    if note is None or "of" in note:
        return note is not None and note["of"] == function.__name__
    is_call = isinstance(note["value"], dict) and note["value"].keys() == {"args", "kwargs"}
    return (is_call or "error" in note) and data.computes_defaults(function)
