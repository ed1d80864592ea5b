"""Execution of one workflow: restored from its history, and continued.

`replay` repeats the events of the history up to the point where the code waits. `answer` passes new inputs to the
code and returns the events to store: each input, followed by the decisions that the code took after it. This module
never waits, reads no clock and changes nothing outside. An execution may be kept and continued later, after a
`replay` of the events that other workers have stored in the meantime.

Each input is processed completely before the next one is passed. The decisions therefore have the same order for the
same inputs, however many of them a process received together.

The exception is the input that would end the workflow while messages wait behind it. The store undoes that step and
marks the messages (`Event.precedes`). They are then passed first, and *joined*: their functions begin in order before
any other code continues, so that none of them can end the workflow ahead of the others.
"""

from __future__ import annotations

import asyncio
import decimal
import logging
import platform
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import Context
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile
from typing import Any, NoReturn, cast

from tocsin.clock import to_micros
from tocsin.ids import own_run_id
from tocsin.workflows import messages
from tocsin.workflows.definitions import Workflow, caller, calling_workflow
from tocsin.workflows.engine.alignment import align
from tocsin.workflows.engine.answers import ID_FIELDS, LIVE, Answers, Replay
from tocsin.workflows.engine.decisions import LOGGER_NAME, ContinueAsNew, Decisions, Pending, Position
from tocsin.workflows.engine.earlier_calls import EarlierCalls, outcome_of
from tocsin.workflows.engine.identity import key_fields
from tocsin.workflows.engine.mailbox import Mailbox
from tocsin.workflows.engine.memory import reachable_bytes
from tocsin.workflows.engine.random_numbers import RandomNumbers
from tocsin.workflows.engine.readings import substitutes
from tocsin.workflows.engine.rehearsal import RehearsedScript, Rehearsing, run_ahead, start_forecast
from tocsin.workflows.engine.repair import Script, corrected_key
from tocsin.workflows.engine.repetitions import REPAIR_STOPPED, Forecast
from tocsin.workflows.engine.stacks import short_stacks
from tocsin.workflows.engine.timers import is_limit
from tocsin.workflows.errors import (
    ActivityError,
    ArgumentsError,
    DeterminismError,
    PatchError,
    UnreadableResultError,
    describe,
)
from tocsin.workflows.event_loop.loop import Wrapper
from tocsin.workflows.history.event_data import Continued, EventData, Reset, from_json
from tocsin.workflows.history.events import (
    ENDINGS,
    ENDS_OF_REQUESTS,
    INPUTS,
    MAX_EVENTS,
    MAX_STORED_NAMES,
    MESSAGES,
    STOPPED,
    WARN_BYTES,
    Event,
    Kind,
    without,
)
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.history.rules import CURRENT_RULES, Rules, chapter_rules, rules_of_chapter
from tocsin.workflows.values import data
from tocsin.workflows.values.signatures import signature_of

log = logging.getLogger(__name__)
PYTHON = ".".join(platform.python_version_tuple()[:2])
_VALUES = ("args", "kwargs", "task", "result", "labels")  # data of a decision that a replay compares
_OPENINGS = (Kind.STARTED, Kind.CONTINUED, Kind.RESET)  # inputs that no message can precede
_MAX_REPLAYS = 8  # of one history, each with other signals postponed
_TICK = timedelta(microseconds=1)
_AGAIN: EventData = {"again": True, "known": True}


def current(name: str) -> Execution:
    """Return the workflow whose code runs. Raises OutsideError outside of workflows."""
    return cast(Execution, calling_workflow(name))


class Execution(Decisions):
    """Workflow in memory, whose code waits for the next input."""

    def __init__(self, workflow: Workflow[..., Any], run_id: str) -> None:
        super().__init__(workflow, run_id)
        self.mailbox = Mailbox(self)
        self.last: Event | None = None  # last event of the history
        self.attempt = 1  # attempt number in the job's retry policy
        self.began = self.began_before = 1  # numbers of the first events of this chapter and the previous one
        self.chapter_bytes = 0
        # Returns the other release that executes a next chapter with these arguments.
        self.find_successor: Callable[[data.Arguments], str | None] | None = None
        self.successor: str | None = None  # that chapter has begun, so this execution has `ended`
        self.arguments_error: str | None = None  # why the function has refused the arguments of the chapter
        self.was_handed_over = False  # another release has begun the chapter
        self._history: list[Event] | None = None  # of the chapter, while a repair may need a rehearsal
        self._rehearsal: Execution | None = None
        self._new_uuids: dict[str, str] = {}  # for the first input of a repair

    def _clear(self, now: float = 0.0) -> None:
        super()._clear(now)
        self._context.run(caller.set, self)
        self._main: asyncio.Task[Any] | None = None
        self._next_values: data.Arguments | None = None  # arguments of the next chapter
        self._code: _Code | None = None
        self._cancelled: str | None = None
        self._cancel_next: str | None = None  # request that the code has not received yet
        self._failed_tasks: list[asyncio.Task[Any]] = []  # of this step
        self._unreadable: UnreadableResultError | None = None  # explains a difference from the history

    @property
    def progress(self) -> int:
        """Number that grows while the code takes decisions, up to the limit of a history; any thread."""
        rehearsal = self._rehearsal
        return self.events + min(len(self._decided), MAX_EVENTS) + (rehearsal.progress if rehearsal else 0)

    @property
    def chapter_events(self) -> int:
        """Number of events in this chapter."""
        return self.events - self.began + 1

    @property
    def has_left(self) -> bool:
        """Whether another release executes the next chapter."""
        return self.successor is not None

    @property
    def is_over(self) -> bool:
        """Whether the workflow has ended, and not only this execution of it."""
        return self.ended and not self.has_left

    @property
    def is_cancelled(self) -> bool:
        """Whether this chapter has received a cancellation."""
        return self._cancelled is not None or self._cancel_next is not None

    @property
    def has_tasks(self) -> bool:
        """Whether tasks of the code have not ended."""
        return bool(self.loop.waiting)

    @property
    def is_finishing(self) -> bool:
        """Whether only functions of signals and updates still run before the next chapter."""
        return self._next_values is not None and self._main is not None and self._main.done()

    @property
    def survived_interruptions(self) -> int:
        """Number of interruptions that have not failed the workflow task; any thread."""
        return self.mailbox.survived_interruptions

    def wait_state(self, *, with_source: bool) -> dict[str, Any]:
        """Return where the code waits, its handlers, its pending timers, and messages that have no handler yet.

        `events` is the length of the history, which shows whether a worker of an earlier release has continued it.
        `cancelled` has the times at which the last timers were cancelled, which the history does not record.
        """
        cancelled = {"cancelled": dict(self._timers.cancelled)} if self._timers.cancelled else {}
        mailbox = self.mailbox
        unhandled = self.mailbox.unhandled_names
        if self.ended:
            names = [name for name in unhandled if name not in mailbox.signals][:MAX_STORED_NAMES]
            return {"unhandled": names, **cancelled} if names else cancelled
        lists: dict[str, Any] = {
            "stacks": short_stacks(self.loop.waiting, with_source=with_source),
            "signals": mailbox.signals,
            "queries": mailbox.queries,
            "updates": mailbox.updates,
            "timers": self._timers,
            "unhandled": unhandled,
        }
        state = {name: list(islice(items, MAX_STORED_NAMES)) for name, items in lists.items() if items}
        return {"events": self.events, **state, **cancelled}

    def query(self, name: str, values: Mapping[str, Any]) -> Any:
        """Return the result of a query; see `Mailbox.query`."""
        return self.mailbox.query(name, values)

    def variable_bytes(self) -> int:
        """Return an estimate of the memory that the variables of the code use."""
        return reachable_bytes(task.get_coro() for task in self.loop.waiting)

    def close(self) -> None:
        """Discard the execution without running the code's cleanup: another process continues the workflow."""
        self.ended = True
        self.loop.close()
        # Without these cycles, the execution is freed now instead of by the garbage collector.
        self._main = self._code = None
        self._context = Context()

    def replay(self, history: Iterable[Event], *, open_end: bool = False) -> None:
        """Repeat the events of a history. Raises DeterminismError if the code decides differently.

        With an open end, the code may take more decisions after the last input than the history has; the next
        `answer` returns them. A workflow that failed because of a bug can then continue with corrected code from its
        last event.
        """
        for _ in self.replay_steps(history, open_end=open_end):
            pass

    def replay_steps(self, history: Iterable[Event], *, open_end: bool = False) -> Iterator[None]:
        """Do the same as `replay`, and yield before each input.

        A history does not always show whether a signal that waited for its function was delivered. If a replay that
        postpones such signals does not fit, the next ones deliver them, one more name each time.
        """
        events = list(history)
        is_new = self._main is None
        delivered, repeated = messages.delivery_by_name(events)
        if repeated & self.mailbox.delivered_names:
            raise self._differs("a repeated signal", None)
        position = (self.events, self.began, self.began_before, self.workflow_id, self.origin)
        candidates = [self.mailbox.delivered_names | delivered]
        errors = list[DeterminismError]()
        keeps_history = self._history is not None or any(event.kind is Kind.RESET for event in events)
        for names in islice(candidates, _MAX_REPLAYS if is_new else 1):
            if errors:
                self.close()
                Execution.__init__(self, self.workflow, self.own_run_id)
                self.events, self.began, self.began_before, self.workflow_id, self.origin = position
            if is_new and keeps_history:
                self.keep_history()
            self.mailbox.delivered_names = names
            try:
                yield from self._replay_events(events, open_end)
                return
            except DeterminismError as error:
                errors.append(error)
                postponed = sorted({signal["name"] for signal in self.mailbox.postponed} - repeated)
                candidates += [names | {name} for name in postponed if names | {name} not in candidates]
        raise max(errors, key=lambda error: error.place)

    def _replay_events(self, events: Sequence[Event], open_end: bool) -> Iterator[None]:
        self._remember(events)
        last = max((place for place, event in enumerate(events) if event.kind in INPUTS), default=0)
        open_end = open_end or bool(events and events[-1].data.get("more"))
        chapter = self.chapter
        rules = self.rules
        self._answers = replay = Replay()
        try:
            for place, event in enumerate(events):
                self._count(event)
                if event.kind in (Kind.STARTED, Kind.CONTINUED):
                    chapter, rules = event.data.get("chapter", 1), rules_of_chapter(event.data)
                if event.kind in INPUTS or self._main is None:
                    yield
                    self._expect_no_decision(str(event))
                    if open_end and place == last:
                        replay.open_after = sum(item.kind is not Kind.PATCHED for item in events[last + 1 :])
                    self._apply(event)
                elif event.kind is not Kind.PATCHED:
                    self._compare(event, rules)
                elif event.data.get("required") and (chapter, event.data["name"]) not in self._asked_patches:
                    raise PatchError(self.events, event.data["name"])
            if not open_end:
                self.events += 1
                self._expect_no_decision("not there")
                self.events -= 1
            self.mailbox.expect_functions()
        finally:
            self._answers = LIVE

    def _remember(self, events: Sequence[Event]) -> None:
        """Keep the recorded answers and refusals that the code needs instead of new ones."""
        chapter = self.chapter
        input_number = self.events + 1
        decision_count = 0
        self._record.add(events, input_number, chapter)
        for number, event in enumerate(events, start=input_number):
            if event.kind in INPUTS or number == input_number:
                input_number = number
                decision_count = 0
            elif event.kind is not Kind.PATCHED:
                decision_count += 1
            match event.kind:
                case Kind.STARTED | Kind.CONTINUED:
                    chapter = event.data.get("chapter", 1)
                case Kind.REFUSED:
                    self.mailbox.expect_refused_signal(event.data, Position(input_number, decision_count - 1))
                case Kind.UPDATED if event.data.get("refused"):
                    self.mailbox.expect_refusal(
                        event.data, chapter, Position(input_number, decision_count - 1)
                    )

    def answer(self, inputs: Sequence[Event]) -> list[Event]:
        """Pass inputs to the code in their order; return the events to add to the history.

        A timer that expired before an input fires first, however late the worker is. Inputs after the end of the
        workflow are ignored.
        """
        self._resolve_doubts()
        new_events = self._take_decided()  # see `replay`
        if not self._compares_values:
            self._classes.forget_inputs()
            self._history = self._history if self.readings.aliases else None
        inputs = _with_early_messages(inputs)
        if self.mailbox.postponed or any(event.precedes for event in inputs):
            opening = list(takewhile(lambda event: event.kind in _OPENINGS, inputs))
            new_events += [stored for event in opening if not self.ended for stored in self._step(event)]
            inputs = inputs[len(opening) :]
            first = [
                Event(kind=Kind.SIGNAL, at=self.now, data=signal | _AGAIN)
                for signal in self.mailbox.postponed
            ]
            if any(event.precedes for event in inputs):
                first += [event for event in inputs if event.kind in MESSAGES]
                inputs = [event for event in inputs if event.kind not in MESSAGES]
            new_events += self._pass_joined(first)
        if not inputs or inputs[0].kind is not Kind.RESET:  # a reset discards the outcomes of reused calls
            new_events += self._pass_outcomes()
        for event in inputs:
            for item in (*self._due_before(event), event):
                if self.ended:
                    return new_events
                if self._changes_something(item):
                    new_events += self._step(self._with_own_seed(item))
                    new_events += self._pass_outcomes()
        return new_events

    def _pass_joined(self, waiting: Sequence[Event]) -> list[Event]:
        """Pass messages so that all their functions begin before other code continues."""
        waiting = [event for event in waiting if self._changes_something(event)]
        events = []
        for event in waiting:
            if not self.ended:
                events += self._step(event, is_joined=event is not waiting[-1])
        return events

    def _changes_something(self, event: Event) -> bool:
        """Return False for an input that is not even recorded: a cancelled timer, or a repeated request."""
        match event.kind:
            case Kind.TIMER_FIRED:
                return event.seq in self._timers
            case Kind.SIGNAL:  # a reset delivers both the signal and its repetition
                return not (event.item and "again" in event.data)
            case Kind.UPDATE:
                return not self.mailbox.has_received(event.data["id"])
            case Kind.CANCEL:  # it would interrupt the cleanup; code that continues calls `uncancel`
                return self._cancelled is None or self._main is None or not self._main.cancelling()
        return True

    def _step(self, event: Event, *, is_joined: bool = False) -> list[Event]:
        """Pass one input; return it with the decisions."""
        if is_joined:
            event = replace(event, data=event.data | {"joined": True})
        elif "joined" in event.data:  # a message that a reset delivers again
            event = replace(event, data=without(event.data, "joined"))
        # Recorded, because a replay may count other bytes, and earlier releases have counted none.
        if self.chapter_bytes >= WARN_BYTES and event.kind is not Kind.CONTINUED:
            event = replace(event, data=event.data | {"long": True})
        elif "long" in event.data and not self._answers.is_repair:  # a message that a reset delivers again
            event = replace(event, data=without(event.data, "long"))
        if self._new_uuids:
            event = replace(event, data=event.data | {"uuids": self._new_uuids})
            self._new_uuids = {}
        elif "uuids" in event.data:  # an input that is passed again
            event = replace(event, data=without(event.data, "uuids"))
        if "drawn" in event.data:  # an input that is passed again
            event = replace(event, data=without(event.data, "drawn"))
        if not self._answers.is_repair:
            if event.kind in MESSAGES and "redraw" in event.data:  # a reset delivers it again
                event = replace(event, data=without(event.data, "redraw"))
            self.mailbox.mark_signals(event)
            if event.kind is Kind.RESET and "calls" not in event.data and self.rules.reseeds_at_reset:
                event = replace(event, data=event.data | {"seed": self.own_run_id})
        self._count(event)
        self._apply(event)
        self._resolve_doubts()
        return [self._with_draws(event), *self._take_decided()]

    def _pass_outcomes(self) -> list[Event]:
        """End the requests that repeat earlier calls with the outcomes of those."""
        events: list[Event] = []
        while self._outcomes and not self.ended:
            seq, outcome = self._outcomes.pop()
            if seq in self._pending:
                kind = ENDS_OF_REQUESTS[self._pending[seq].request.kind]
                at = self.now + _TICK  # each step reads its own time, which may become an alias
                events += self._step(Event(kind=kind, at=at, data=from_json({"seq": seq, **outcome})))
        return events

    def _due_before(self, event: Event) -> list[Event]:
        # A reset repeats what was in progress in the copied history, and nothing that the code decides after it.
        return [] if event.kind in (Kind.TIMER_FIRED, Kind.RESET) else self.due(event.at)

    def _take_decided(self) -> list[Event]:
        decided = list(self._decided)
        self._decided.clear()
        for event in decided:
            self._count(event)
        return decided

    def give_up(self, error: str) -> list[Event]:
        """End the workflow as failed without running its code; return the events to add to the history."""
        self.decide(Kind.FAILED, error=error, cut=True)
        self.ended = True
        return self._take_decided()

    def _count(self, event: Event) -> None:
        self.events += 1
        self.last = event.without_payload()
        if event.kind is Kind.CONTINUED:
            self.began_before, self.began = self.began, self.events
            self.chapter_bytes = 0
            self._history = None if self._history is None else []
        self.chapter_bytes += event.size
        if self._history is not None:
            self._history.append(self.last)

    # Repairs; see `repair`.

    @property
    def is_repaired(self) -> bool:
        """Whether the chapter has or gets a repair that may meet earlier calls."""
        return self._history is not None

    def keep_history(self) -> None:
        """Prepare for a repair; called before the first event."""
        self._history = []

    def repair(
        self, script: Mapping[str, Any], reset: Event, inbox: Sequence[Event] = (), precedes: int = 0
    ) -> list[Event]:
        """Pass the steps of a script and then the reset; return the events to add to the copied history.

        The remaining messages of the script and those of the `inbox` are passed before the event number `precedes`.
        """
        script, self._new_uuids = align(
            script, self.own_run_id, lambda script: self._rehearse_repair(script, reset)
        )
        return self._repair(Script, LIVE, script, reset, inbox, precedes)

    def _repair(
        self,
        script_mode: type[Script],
        later_mode: Answers,
        script: Mapping[str, Any],
        reset: Event,
        inbox: Sequence[Event] = (),
        precedes: int = 0,
    ) -> list[Event]:
        self._answers = progress = script_mode(
            script, self.own_run_id, reset.at.isoformat(), self._classes, self.readings
        )
        self.earlier_calls = progress.calls
        self.mailbox.refusals |= {refusal["id"]: refusal for refusal in script["refusals"]}
        events = self._take_decided()
        steps = deque(script["steps"])
        while not self.ended:
            if self.events + 1 == precedes:
                precedes = 0
                events += self._pass_remaining_messages(steps, inbox, progress)
                continue
            if not steps:
                break
            step = steps.popleft()
            if (event := self._input_of(step, progress)) is not None:
                progress.begin(step)
                added = self._step(event, is_joined="joined" in event.data)
                self._timers.move_all(progress.restore_timers(added))
                events += added
                for seq, call in progress.end_step().items():
                    if seq in self._pending:
                        request = self._pending[seq].request.data
                        request.update(from_json(corrected_key(call, request)))
        self._answers = later_mode
        is_same_chapter = self.chapter == script["chapter"]
        attached = progress.attached if is_same_chapter else {}
        calls = progress.calls.remaining() if is_same_chapter else []
        # Calls that are dropped again are included, because a later repair needs their outcomes.
        calls += [{"seq": seq, "runId": call["runId"], **outcome_of(call)} for seq, call in attached.items()]
        if self.ended:
            unread = ((Kind(step["kind"]), step["data"]) for step in steps if step["kind"] in MESSAGES)
            events[-1].data.update(from_json(messages.listed(unread) | {"calls": calls}))
            return events
        timers = self._timers.restarted(reset.at, progress.new_timers, limits=script["hasEnded"])
        reset = replace(reset, data=reset.data | {"calls": calls, "timers": timers})
        reset.data.update({"ownSeeds": True} if script.get("ownSeeds") else {})
        reset.data.update({"seed": self.own_run_id} if script.get("redraws") else {})
        return [*events, *self._step(reset), *self._pass_outcomes()]

    def _resolve_doubts(self) -> None:
        """Withhold the requests that may repeat finished work, and complete the aliases of new ones."""
        guard = self.guard
        is_guarded = bool(guard.doubts or guard.stops)
        is_last_step = self.ended or self.is_finishing
        # The rest of a script may still reach the earlier calls.
        if not (is_guarded or self.is_repaired) or (self._answers.is_repair and not is_last_step):
            return
        if self.mailbox.is_joined and not self.ended:
            return
        withheld = guard.resolve(self.earlier_calls, None if is_last_step else self._rehearse)
        self.readings.replace_claimed(
            self.own_run_id, guard.forecast.readings.aliases.values() if guard.forecast else ()
        )
        for request in (*withheld, *self.readings.end_step()):
            if request.seq in self._pending:  # a reset may have requested it again
                decided = {
                    name: value for name, value in request.data.items() if name in ("withheld", "aliases")
                }
                self._pending[request.seq].request.data.update(from_json(decided))
        if not is_guarded:
            return
        guard.forget_dropped(self._pending)
        if guard.stops and self._decided and self._decided[-1].kind in (Kind.SUCCEEDED, Kind.CANCELLED):
            self._decided.pop()
            self.ended = False
            self._stop_repair()
        elif self.is_finishing and not self.ended:
            self._settle()

    def _rehearse(self) -> Forecast:
        with self._copy() as (copy, history):
            forecast = start_forecast(copy)
            run_ahead(copy, history)
        return forecast

    def _rehearse_repair(self, script: Mapping[str, Any], reset: Event) -> Forecast:
        with self._copy() as (copy, history):
            forecast = start_forecast(copy)
            known_uuids = copy.readings.known_uuids()
            events = copy._repair(RehearsedScript, Rehearsing(), script, reset)
            forecast.unreached = copy.earlier_calls
            run_ahead(copy, history + events)
        forecast.uuids = substitutes(forecast.readings.aliases, known_uuids, self.own_run_id)
        return forecast

    @contextmanager
    def _copy(self) -> Iterator[tuple[Execution, list[Event]]]:
        """Yield another execution in the same state, with its history. Raises DeterminismError."""
        assert self._history is not None
        history = [*self._history, *self._decided]
        copy = self._rehearsal = Execution(self.workflow, self.own_run_id)
        copy.events = self.began - 1
        copy.began = copy.began_before = self.began
        copy.workflow_id = self.workflow_id
        copy.keep_history()
        try:
            copy.replay(history, open_end=True)
            yield copy, history
        finally:
            self._rehearsal = None
            copy.close()

    def stop_repair_if_due(self, now: datetime) -> list[Event]:
        """End a repair that has withheld a request, once no call is in progress; return the new events."""
        deadline = self.guard.deadline
        if deadline is not None and (deadline <= now or not any(map(self.awaits, self._pending))):
            self._stop_repair()
        return self._take_decided()

    def _stop_repair(self) -> None:
        self.decide(Kind.FAILED, **self.guard.failure(self.workflow_id))
        self.ended = True

    def _pass_remaining_messages(
        self, steps: deque[dict[str, Any]], inbox: Sequence[Event], script: Script
    ) -> list[Event]:
        """Remove the messages from the steps, and pass them with those of the inbox.

        Before the start of the chapter, the signals become a part of its first step instead.
        """
        kinds = {Kind.SIGNAL} if self._main is None else MESSAGES
        waiting = [
            Event(kind=Kind(step["kind"]), at=self.now, data=step["data"])
            for step in steps
            if step["kind"] in kinds
        ]
        waiting += [replace(event, at=self.now) for event in inbox if event.kind in kinds]
        remaining_steps = [step for step in steps if step["kind"] not in kinds]
        steps.clear()
        steps += remaining_steps
        if self._main is None:
            steps[0] = steps[0] | {"data": _with_signals(steps[0]["data"], waiting)}
            return []
        script.begin_new_step()
        return self._pass_joined(waiting)

    def _input_of(self, step: dict[str, Any], script: Script) -> Event | None:
        """Return the input of a step with the numbers of the new history; None if the code does not wait for it."""
        kind = Kind(step["kind"])
        fields = from_json(dict(step["data"]))
        if "seq" in fields:
            seq = fields["seq"] = script.new_seq(fields["seq"])
            if seq not in (self._timers if kind is Kind.TIMER_FIRED else self._pending):
                return None
            if step.get("stopped") and not self._pending[seq].is_stopping:
                return None  # the corrected code has not cancelled it
            script.attached.pop(seq, None)
        if restarts := script.restarts_in(step):
            fields["timers"] = restarts
        if step["raised"] or step["jumps"]:
            fields["jumps"] = []  # filled when the code reaches them
        return Event(kind=kind, at=datetime.fromisoformat(step["at"]), data=fields)

    def _reset(self, reset: Reset) -> None:
        """Continue as another run, and request again what was in progress.

        A repair has `calls`, of which those with a `seq` are pending, and new times of `timers`. A reset to an input
        names in `repeat` the requests to execute with new idempotency keys. In earlier releases a reset without
        `repeat` repeated all, and an `open` one kept the keys.
        """
        calls = {call["seq"]: call for call in reset.get("calls", ()) if "seq" in call}
        for seq in reset.get("repeat", list(self._pending)):
            if outcome := outcome_of(calls.get(seq, {})):
                self._outcomes.add(seq, outcome)
            elif (pending := self._pending.get(seq)) is not None and pending.is_stopping:
                self._outcomes.add(seq, {"reason": "cancelled", "error": STOPPED})
            elif pending is not None:
                self._outcomes.discard(seq)
                if "calls" not in reset:
                    self.guard.stops.pop(seq, None)
                fields = without(pending.request.data, *(name for name in ID_FIELDS if name != "aliases"))
                if reset.get("open") or "calls" in reset:
                    first_run = calls.get(seq, pending.request.data).get("runId")
                    fields |= from_json(key_fields(pending.request.data))
                    if first_run or "calls" not in reset:
                        fields["runId"] = first_run or own_run_id(self.run_id, seq)
                    elif "origin" in pending.request.data:  # a new child; the old run's `seq` was another one
                        fields["origin"] = pending.request.data["origin"]
                self._pending[seq] = replace(
                    pending, request=replace(pending.request, at=self.now, data=fields)
                )
                self._decided.append(self._pending[seq].request)
        self._timers.move_all(reset.get("timers", {}))
        if not self._answers.is_repair:  # a script also has the resets of earlier runs
            unreached = (call for call in reset.get("calls", ()) if "seq" not in call)
            self.earlier_calls = EarlierCalls(unreached, self._classes, self.readings)
            self._has_own_seeds = "ownSeeds" in reset
        if "seed" in reset:
            self._numbers.restart(reset["seed"])
        self.run_id = reset.get("to", self.own_run_id)
        self.deadline = _time_of(reset.get("deadline"))

    # Inputs.

    def _apply(self, event: Event) -> None:
        self.events_seen = self.chapter_events if self.rules.counts_events_by_chapter else self.events
        self.loop.now, self.run_id = self._before_jump or (self.loop.now, self.run_id)
        self.loop.now = max(self.loop.now, to_micros(event.at) / 1_000_000)
        self._before_jump = None
        self._is_volatile = False
        self.loop.causes.step += 1
        self.is_large, self._input_number = "long" in event.data, self.events
        self.earlier_calls.just_ended = None
        self._numbers.begin_step()
        backlog = self.loop.backlog
        match event.kind:
            case Kind.STARTED | Kind.CONTINUED:
                self._begin(event.data)
            case Kind.TIMER_FIRED if (handle := self._timers.pop(event.seq)) is not None:
                if is_limit(handle):
                    self.loop.causes.limit_expired(event.seq)
                self._numbers.note_timer_fired(event.seq)
                self.loop.fire(handle)
            case Kind.CHILD_ENDED if (
                event.seq in self._pending and event.data.get("reason") == REPAIR_STOPPED
            ):
                self.guard.note_stopped_child(event, self._pending[event.seq].request.data["name"])
            case Kind.ACTIVITY_ENDED | Kind.CHILD_ENDED if event.seq in self._pending:
                self._outcomes.discard(event.seq)
                self.earlier_calls.just_ended = self._pending[event.seq].request.data.get("runId")
                self._numbers.switch(event.data.get("seed"))
                self._end(self._pending.pop(event.seq), event)
            case Kind.SIGNAL | Kind.UPDATE:
                self._jumps = []
                self.mailbox.receive(event)
            case Kind.CANCEL:
                self._cancel_next = event.data.get("reason") or "cancelled on request"
            case Kind.RESET:
                self._reset(event.data)
        if "redraw" in event.data:
            self._numbers.redraw(**event.data["redraw"])
        if "uuids" in event.data:
            self._numbers.substitutes.append(event.data["uuids"])
        self._jumps, self._seq_before_step, self._checks = event.data.get("jumps", []), self._seq, 0
        if "jumps" in event.data:
            self._jump()
        if self.mailbox.is_joined or "joined" in event.data:
            self.loop.run_newest(backlog)
        self.mailbox.is_joined = "joined" in event.data
        if not self.mailbox.is_joined:
            self._settle()

    def _settle(self) -> None:
        """Run until all tasks wait and no condition has become true."""
        while True:
            self.loop.run()
            if self._stopping and self._pass_cancellations():
                continue
            if self.mailbox.deliver_waiting() or (self._conditions and self._meet_condition()):
                continue
            if self.mailbox.deliver_unordered_updates() or self._cancel():
                continue
            if self._failed_tasks:
                self._log_failed_tasks()
            if self._next_values is None or not self.is_finishing or self._waits_for_handlers:
                return
            if self.guard.doubts or self.guard.stops:  # the next chapter would forget them
                return
            self._continue(self._next_values)
            if self.has_left:
                return

    def _log_failed_tasks(self) -> None:
        """Log the exceptions of tasks that no code has awaited in this step; it may never do so."""
        tasks = self._failed_tasks
        self._failed_tasks = []
        for task in tasks:
            if task._log_traceback and (error := task._exception) is not None and self.must_log(error):
                name = self.workflow.name
                run_id = self.own_run_id
                log.error("background_task_failed workflow=%s run_id=%s", name, run_id, exc_info=error)

    def _meet_condition(self) -> bool:
        """Wake the first task whose condition has become true."""
        self._conditions = [pair for pair in self._conditions if not pair[1].done()]
        for condition, future in self._conditions:
            self._is_in_condition = True
            try:
                if self._context.run(condition):
                    future.set_result(None)
            except Exception as error:
                future.set_exception(error)
            finally:
                self._is_in_condition = False
            if future.done():
                return True
        return False

    def _begin(self, first: Continued) -> None:
        """Start a chapter with the data of its first event."""
        if self._main is not None:
            previous_loop = self.loop
            self._pending = {}
            previous_loop.close()
            self._clear(previous_loop.now)
            self.mailbox.clear()
        self.chapter, self.rules = first.get("chapter", 1), rules_of_chapter(first)
        self._context.run(chapter_rules.set, self.rules)
        self.attempt = first.get("attempt", 1)
        self.workflow_id, self.context = first.get("workflowId", self.workflow_id), first.get("context", {})
        self.deadline = _time_of(first.get("deadline"))
        seed = first.get("seed", self.own_run_id)
        self.run_id = first.get("run", seed if self.chapter == 1 else self.own_run_id)
        self.events_seen = 1 if self.rules.counts_events_by_chapter else self.events
        self.loop.cleans_up = self.rules.closes_generators
        if self.rules.keeps_decimal_context:
            self._context.run(decimal.setcontext, self.workflow.decimals.copy())
        self._seq = first.get("after", 0)
        self._seed, self.origin = seed, first.get("origin", self.origin)
        self._numbers = RandomNumbers(f"{seed}/{self.chapter}", self.rules)
        self._record.ids = {seq: ids for seq, ids in self._record.ids.items() if seq > self._seq}
        self.loop.first_python, self.was_handed_over = first.get("python", ""), "more" in first
        self._cancel_next = first.get("cancel")
        self.mailbox.begin_chapter(first)
        self.loop.causes.step, self._cancelled = 0, first.get("cancelled")
        self._code = _Code(self._run(first))
        self._main = self.start_task(self._code)

    async def _run(self, values: Continued) -> None:
        try:
            if self._cancelled is not None:  # before its start
                raise asyncio.CancelledError
            args, kwargs = self._chapter_arguments(values)
            result = await self.workflow.function(*args, **kwargs)
            result = self.checked(data.pack_result, self.workflow.function, result)
            self.within_limit(result, "the result of the workflow")
        except BaseException as error:
            self._end_with(error)
        else:
            if self._next_values is None:
                self.decide(Kind.SUCCEEDED, result=self.seen_by_services(result))
                self.ended = True

    def _chapter_arguments(self, values: Continued) -> tuple[list[Any], dict[str, Any]]:
        try:
            function = self.workflow.function
            return signature_of(function).with_own_defaults(*self.arguments(function, values))
        except Exception as error:
            self.arguments_error = describe(error)
            raise

    def _end_with(self, error: BaseException) -> None:
        """End the chapter with the exception that its code raised."""
        if not self.loop.is_at_work:  # closed, or garbage collected
            return
        if isinstance(error, ContinueAsNew):
            self._next_values = error.values
        if self._next_values is not None:
            return
        if not isinstance(error, asyncio.CancelledError):
            self.fail(error)
        elif self._cancelled is None:
            self.decide(Kind.FAILED, error="CancelledError: the workflow cancelled itself")
        else:
            self.decide(Kind.CANCELLED, error=self._cancelled)
        self.ended = True

    def _cancel(self) -> bool:
        """Pass a cancellation request to the code, after its start."""
        if self._cancel_next is None or self._main is None or self.is_finishing:
            return False
        self._cancelled = self._cancel_next
        self._cancel_next = None
        return self._main.cancel(self._cancelled)

    # End of a chapter. `continued` is its last decision.

    def continue_as_new(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> NoReturn:
        """End the chapter; the next one gets these arguments."""
        if self.mailbox.other_handlers_run and not self.is_replaying:
            logging.getLogger(LOGGER_NAME).warning(
                "handlers_running: continue_as_new was called while a signal or an update was handled, whose changes "
                "will not reach the next chapter; first await workflow.until(workflow.all_handlers_finished) "
                "run_id=%s",
                self.run_id,
                extra={"run_id": self.run_id},
            )
        values = self.checked(data.pack, self.workflow.function, args, kwargs)
        self.within_limit(values, "the arguments of continue_as_new")
        self.may_decide()
        self.is_leaving = True
        raise ContinueAsNew(self.seen_by_services(values))

    def task_ended(self, task: asyncio.Task[Any], error: BaseException | None) -> None:
        """Also end the main function when another task continues as new.

        Its `finally` blocks run, its `except` blocks do not.
        """
        if self._main is None or task is self._main or error is None:
            return
        if not isinstance(error, ContinueAsNew):
            # Its worker has logged it.
            self._failed_tasks += [] if isinstance(error, ActivityError) else [task]
        elif self._next_values is None and not self.ended:
            self._next_values = error.values
            if self._code is not None and not self._main.done():
                self._code.leaves_with = error
                self._main.cancel()

    @property
    def _waits_for_handlers(self) -> bool:
        return not self.mailbox.all_handlers_finished and bool(self._pending or self._timers)

    def _continue(self, values: data.Arguments) -> None:
        waiting = self.mailbox.end_chapter()
        optional_fields: dict[str, Any] = {
            "workflowId": self.workflow_id,
            "context": self.context,
            "origin": self.origin,
            "cancel": self._cancel_next,
            "deadline": self.deadline and self.deadline.isoformat(),
        }
        continued = self.decide(
            Kind.CONTINUED,
            name=self.workflow.name,
            **values,
            chapter=self.chapter + 1,
            after=self._seq,
            seed=self._seed,
            run=self.run_id,
            **messages.listed(waiting),
            rules=CURRENT_RULES.number,
            python=PYTHON,
            **{name: value for name, value in optional_fields.items() if value},
        )
        if self.find_successor and self._answers.is_live:
            self.successor = self.find_successor(values)
        if self.has_left:
            continued.data["more"] = self.ended = True
        else:
            self._begin(continued.data)

    # Results of activities.

    def _end(self, pending: Pending, end: Event) -> None:
        if pending.future.done() or pending.is_stopping:  # the code has cancelled the activity
            return
        if "error" in end.data:
            self._raise_in(pending, end.data)
            return
        payload = end.payload or Payload({"result": end.data.get("result")})
        if pending.returns is None:
            pending.future.set_result(data.fresh(payload.fields["result"]))
            return
        try:
            result = self._context.run(data.take_result, pending.returns, payload)
            pending.future.set_result(self._note_input(result))
        except Exception as error:
            # Not a failure of the activity: a repair corrects the annotation, and must not execute it again.
            if isinstance(error, ValueError):
                text = f"its result is of another type: {error}"
            else:  # raised by a validator, or pydantic cannot read the class
                text = f"its result cannot be read: {describe(error)}"
            name = pending.request.data["name"]
            if self._answers.is_replay:
                annotation = signature_of(pending.returns).resolved.get("return", Any)
                self._unreadable = UnreadableResultError(self.events, name, annotation, error)
            pending.future.set_exception(ActivityError(name, "result", text))

    # Comparison of the history with the decisions of the code.

    def _expect_no_decision(self, recorded: str) -> None:
        if self._decided:
            raise self._differs(recorded, self._decided[0])

    def _compare(self, recorded: Event, rules: Rules) -> None:
        """Check that the next decision is the recorded one."""
        while recorded.kind in ENDINGS and self._decided and "late" in self._decided[0].data:
            self._decided.popleft()  # releases before 0.4.0 have left this update unanswered
        decision = self._decided.popleft() if self._decided else None
        if decision is None or (decision.kind, decision.seq, decision.data.get("name")) != (
            recorded.kind,
            recorded.seq,
            recorded.data.get("name"),
        ):
            raise self._differs(str(recorded), decision)
        if rules.compares_values and "recordArgs" not in recorded.data and "recordArgs" not in decision.data:
            for name in _VALUES:
                if not self._classes.are_same(recorded.data.get(name), decision.data.get(name)):
                    before, now = (data.quoted(event.data.get(name)) for event in (recorded, decision))
                    raise ArgumentsError(self.events, str(recorded), name, before, now)
        self._unreadable = None  # the recorded code has met the same error
        # The recorded time counts, even if the code now computes another.
        if decision.kind is Kind.TIMER_WANTED:
            self._timers.move(decision.seq, datetime.fromisoformat(recorded.data["fireAt"]).astimezone(UTC))

    def _differs(self, recorded: str, decision: Event | None) -> DeterminismError:
        if self._unreadable is not None:
            return self._unreadable
        python = f"Python {self.loop.first_python}" if self.loop.first_python not in ("", PYTHON) else ""
        error = decision.data.get("error", "") if decision and decision.kind is Kind.FAILED else ""
        return DeterminismError(
            self.events, recorded, str(decision or "nothing"), began_with=python, raised=error
        )


def _with_early_messages(inputs: Sequence[Event]) -> Sequence[Event]:
    """Add to the first event of a workflow or of an attempt what arrived before it.

    Code that never waits then receives its signals, and the code of a cancelled workflow does not run. A workflow
    that a dead worker has `begun` must first decide as it did there.
    """
    if not inputs or inputs[0].kind not in (Kind.STARTED, Kind.CONTINUED):
        return inputs
    first, *later = inputs
    fields: EventData = {**first.data, "rules": CURRENT_RULES.number, "python": PYTHON}
    cancel = next((event for event in later if event.kind is Kind.CANCEL), None)
    if cancel is not None and not fields.get("begun"):
        fields["cancelled"] = cancel.data.get("reason") or "cancelled on request"
        return [replace(first, data=fields)]

    def is_early_signal(event: Event) -> bool:
        return _is_readable_signal(event) and ("withStart" in event.data or not fields.get("begun"))

    is_undone = any(event.precedes for event in later)
    signals = list(filter(_is_readable_signal, later) if is_undone else takewhile(is_early_signal, later))
    merged = set(map(id, signals))
    return [
        replace(first, data=_with_signals(fields, signals)),
        *(event for event in later if id(event) not in merged),
    ]


def _time_of(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None


def _is_readable_signal(event: Event) -> bool:
    return event.kind is Kind.SIGNAL and "refusal" not in event.data


def _with_signals(first: EventData, signals: Sequence[Event]) -> EventData:
    """Return the data of a chapter's first event with further signals."""
    readable = [event.data for event in signals if _is_readable_signal(event)]
    return first | {"signals": [*first.get("signals", ()), *readable]} if readable else first


class _Code(Wrapper):
    """Coroutine of the main function. If `leaves_with` is set, it is raised instead of the next cancellation."""

    leaves_with: ContinueAsNew | None = None

    def throw(self, *error: Any) -> Any:
        if self.leaves_with is not None:
            error = (self.leaves_with,)
            self.leaves_with = None
        return super().throw(*error)
