"""Execution of one workflow: restored from its history, and continued.

`replay` repeats the events of the history up to the point where the code waits. `answer` passes new inputs to the
code and returns the events to store: each input, followed by the decisions that the code took after it. This module
never waits, reads no clock and changes nothing outside. An execution may be kept and continued later, after a
`replay` of the events that other workers have stored in the meantime.

Each input is processed completely before the next one is passed. The decisions therefore have the same order for the
same inputs, however many of them a process received together.
"""

from __future__ import annotations

import asyncio
import decimal
import platform
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from contextvars import Context
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import PurePath
from typing import Any

from tocsin.clock import to_micros
from tocsin.ids import own_run_id
from tocsin.workflows import data, messages
from tocsin.workflows.decisions import ONLY_LOOKS, ContinueAsNew, Decisions, Pending
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.errors import ActivityError, ArgumentsError, DeterminismError, PermanentError, describe
from tocsin.workflows.history import INPUTS, RULES, Event, Kind, chapter_rules
from tocsin.workflows.loop import Wrapper
from tocsin.workflows.snapshot import changes_undone

_FRAMES = 20


def stack_of(tasks: Iterable[asyncio.Task[Any]]) -> list[dict[str, Any]]:
    """Return each waiting task with the lines of the team's code in which it waits, the outermost first."""
    return [{"task": task.get_name(), "waitsIn": _lines(task.get_coro())} for task in tasks]


def _lines(coroutine: Any) -> list[str]:
    lines: list[str] = []
    while coroutine is not None and len(lines) < _FRAMES:
        if (frame := getattr(coroutine, "cr_frame", None)) is not None:
            path = PurePath(frame.f_code.co_filename)
            if path.parent.name != "workflows" or path.name != "execution.py":
                lines.append(f"{path.parent.name}/{path.name}:{frame.f_lineno} in {frame.f_code.co_qualname}")
        coroutine = getattr(coroutine, "cr_await", None)
    return lines


PYTHON = ".".join(platform.python_version_tuple()[:2])
_VALUES = ("args", "kwargs", "task", "result", "labels")  # data of a decision that a replay compares


class Execution(Decisions):
    """Workflow in memory, whose code waits for the next input."""

    def __init__(self, workflow: Workflow[..., Any], run_id: str) -> None:
        super().__init__(workflow, run_id)
        self.last: Event | None = None  # last event of the history
        self.attempt = 1  # attempt number in the job's retry policy
        self.began = self.began_before = 1  # numbers of the first events of this chapter and the previous one
        # Differs from `run_id` in a history that a reset has copied from another run.
        self._own_run_id = run_id
        self._python = ""  # Python version at the start of the chapter
        self._refusals: dict[str, str] = {}  # recorded errors of refused updates, by the update's ID

    def _clear(self, now: float = 0.0) -> None:
        super()._clear(now)
        self._code: _Code | None = None
        self._main: asyncio.Task[Any] | None = None
        self._next_values: data.Values | None = None  # arguments of the next chapter
        self._cancelled: str | None = None
        self._cancel_next: str | None = None  # request that the code has not received yet
        self._unanswered: dict[str, None] = {}  # IDs of updates

    @property
    def chapter_events(self) -> int:
        """Number of events in this chapter."""
        return self.events - self.began + 1

    def close(self) -> None:
        """Discard the execution without running the code's cleanup: another process continues the workflow."""
        self.ended = True
        self._loop.close()
        # Without these cycles, the execution is freed now instead of by the garbage collector.
        self._main = self._code = None
        self._context = Context()

    def replay(self, history: Iterable[Event], *, open_end: bool = False) -> None:
        """Repeat the events of a history. Raises DeterminismError if the code decides differently.

        With an open end, the code may take more decisions after the last input than the history has; the next
        `answer` returns them. A workflow that failed because of a bug can then continue with corrected code from its
        last event.
        """
        events = list(history)
        self._remember(events)
        last = max((place for place, event in enumerate(events) if event.kind in INPUTS), default=0)
        rules = self.rules
        self._replaying = True
        try:
            for place, event in enumerate(events):
                self._count(event)
                if event.kind in (Kind.STARTED, Kind.CONTINUED):
                    rules = event.data.get("rules", 1)
                if event.kind in INPUTS or self._main is None:
                    self._expect_no_decision(str(event))
                    if open_end and place == last:
                        self._open_after = sum(each.kind is not Kind.PATCHED for each in events[last + 1 :])
                    self._apply(event)
                elif event.kind is not Kind.PATCHED:
                    self._compare(event, rules)
            if not open_end:
                self.events += 1
                self._expect_no_decision("not there")
                self.events -= 1
        finally:
            self._replaying, self._open_after = False, None

    def _remember(self, events: Sequence[Event]) -> None:
        """Keep the recorded results that the code needs instead of new ones."""
        chapter = self.chapter
        for event in events:
            match event.kind:
                case Kind.STARTED | Kind.CONTINUED:
                    chapter = event.data.get("chapter", 1)
                case Kind.NOTED:
                    self._notes[event.seq] = event.data
                case Kind.PATCHED:
                    self._changes[chapter].add(event.data["name"])
                case Kind.UPDATED if event.data.get("refused"):
                    self._refusals[event.data["id"]] = event.data["error"]

    def answer(self, inputs: Sequence[Event]) -> list[Event]:
        """Pass inputs to the code in their order; return the events to add to the history.

        A timer that expired before an input fires first, however late the worker is. Inputs after the end of the
        workflow are ignored.
        """
        new_events = self._take_decided()  # decisions of corrected code, see `replay`
        for event in _with_early_signals(inputs):
            for each in (*self._due_before(event), event):
                if self.ended:
                    return new_events
                if each.kind is not Kind.TIMER_FIRED or each.seq in self._timers:
                    self._count(each)
                    self._apply(each)
                    new_events += [each, *self._take_decided()]
        return new_events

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
        self.last = event
        if event.kind is Kind.CONTINUED:
            self.began_before, self.began = self.began, self.events

    def query(self, name: str, values: data.Values) -> Any:
        """Return the result of a query as JSON. Raises LookupError for an unknown name, and the function's errors."""
        if name == "stack" and name not in self.handlers.queries:
            return stack_of(self._loop.waiting)
        if name not in self.handlers.queries:
            known = messages.known(self.handlers.queries | {"stack": None})
            raise LookupError(f"this workflow has no query {name}; it has: {known}")
        with changes_undone(self.handlers.queries[name]):
            function = self.handlers.queries[name]
            return self._context.run(data.pack_result, function, self._call_read_only(function, values))

    def _call_read_only(self, function: Callable[..., Any], values: data.Values) -> Any:
        """Call a function that must not change the workflow."""
        with self.looking(ONLY_LOOKS):
            return self._context.run(messages.call, function, values)

    # Inputs.

    def _apply(self, event: Event) -> None:
        self.events_seen = self.chapter_events if self.rules >= 2 else self.events
        self._loop.now = max(self._loop.now, to_micros(event.at) / 1_000_000)
        match event.kind:
            case Kind.STARTED | Kind.CONTINUED:
                self._begin(event.data)
            case Kind.TIMER_FIRED:
                self._fire(event.seq)
            case Kind.ACTIVITY_ENDED | Kind.CHILD_ENDED if event.seq in self._pending:
                self._end(self._pending.pop(event.seq), event.data)
            case Kind.SIGNAL:
                self._signal(event.data)
            case Kind.UPDATE:
                self._update(event.data)
            case Kind.CANCEL:
                self._cancel_next = event.data.get("reason") or "cancelled on request"
            case Kind.RESET:
                self._reset(event.data)
        self._settle()

    def _reset(self, reset: dict[str, Any]) -> None:
        """Continue as another run, and request again what the reset names; earlier releases repeat everything.

        After a repair (`open`), a request names its first run: that is the idempotency key of an activity, and tells
        a child that it has a history.
        """
        for seq in reset.get("repeat", list(self._pending)):
            if (pending := self._pending.get(seq)) is not None:
                fields = dict(pending.request.data)
                first_run = fields.pop("runId", None) or own_run_id(self.run_id, seq)
                request = replace(
                    pending.request, data=fields | ({"runId": first_run} if reset.get("open") else {})
                )
                self._pending[seq] = replace(pending, request=request)
                self._decided.append(request)
        self.run_id = reset.get("to", self._own_run_id)
        self.deadline = None  # the deadline belonged to the other run

    def _settle(self) -> None:
        """Run until all tasks wait and no condition has become true."""
        while True:
            self._loop.run()
            if (self._conditions and self._meet_condition()) or self._take_early_updates() or self._cancel():
                continue
            if self._next_values is None or not self._is_finishing or self._waits_for_handlers:
                return
            self._continue(self._next_values)

    def _meet_condition(self) -> bool:
        """Wake the first task whose condition has become true."""
        self._conditions = [pair for pair in self._conditions if not pair[1].done()]
        for condition, future in self._conditions:
            try:
                if self._context.run(condition):
                    future.set_result(None)
            except Exception as error:
                future.set_exception(error)
            if future.done():
                return True
        return False

    def _begin(self, first: dict[str, Any]) -> None:
        """Start a chapter with the data of its first event."""
        if self._main is not None:
            previous_loop, self._pending = self._loop, {}
            previous_loop.close()
            self._clear(previous_loop.now)
        self.chapter, self.rules = first.get("chapter", 1), first.get("rules", 1)
        self._context.run(chapter_rules.set, self.rules)
        self.attempt = first.get("attempt", 1)
        self.deadline = datetime.fromisoformat(first["deadline"]) if first.get("deadline") else None
        seed = first.get("seed", self._own_run_id)
        self.run_id = first.get("run", seed if self.chapter == 1 else self._own_run_id)
        self.events_seen = 1 if self.rules >= 2 else self.events
        self._loop.cleans_up = self.rules >= 2
        if self.rules >= 2:
            self._context.run(decimal.setcontext, self.workflow.decimals.copy())
        self._seq = first.get("after", 0)
        self._seed = seed
        self._python = first.get("python", "")
        self._cancel_next = first.get("cancel")
        self.handlers.early.extend(first.get("signals", ()))
        self.handlers.early_updates.extend(first.get("updates", ()))
        self._code = _Code(self._run(first))
        self._main = self._task(self._code)

    async def _run(self, values: data.Values) -> None:
        try:
            args, kwargs = self.arguments(self.workflow.function, values)
            result = data.pack_result(self.workflow.function, await self.workflow.function(*args, **kwargs))
        except BaseException as error:
            self._end_with(error)
        else:
            if self._next_values is None:
                self.decide(Kind.SUCCEEDED, result=result)
                self.ended = True

    def _end_with(self, error: BaseException) -> None:
        """End the chapter with the exception that its code raised."""
        if self._loop.closed:
            return
        if isinstance(error, ContinueAsNew):
            self._next_values = error.values
        if self._next_values is not None:
            return
        if not isinstance(error, asyncio.CancelledError):
            permanent = {"permanent": True} if isinstance(error, PermanentError) else {}
            self.decide(Kind.FAILED, error=describe(error), **permanent)
        elif self._cancelled is None:
            self.decide(Kind.FAILED, error="CancelledError: the workflow cancelled itself")
        else:
            self.decide(Kind.CANCELLED, error=self._cancelled)
        self.ended = True

    def _cancel(self) -> bool:
        """Pass a cancellation request to the code, after its start."""
        if self._cancel_next is None or self._main is None or self._is_finishing:
            return False
        self._cancelled, self._cancel_next = self._cancel_next, None
        return self._main.cancel(self._cancelled)

    # End of a chapter. `continued` is its last decision.

    def task_ended(self, task: asyncio.Task[Any]) -> None:
        """Also end the main function when another task continues as new.

        Its `finally` blocks run, its `except` blocks do not.
        """
        if self._main is None or task is self._main or task.cancelled():
            return
        error = task.exception()
        if isinstance(error, ContinueAsNew) and self._next_values is None and not self.ended:
            self._next_values = error.values
            if self._code is not None and not self._main.done():
                self._code.leaves_with = error
                self._main.cancel()

    @property
    def _is_finishing(self) -> bool:
        """Whether only functions of signals and updates still run before the next chapter."""
        return self._next_values is not None and self._main is not None and self._main.done()

    @property
    def _waits_for_handlers(self) -> bool:
        return bool(self._handling and (self._pending or self._timers))

    def _continue(self, values: data.Values) -> None:
        for number in self._unanswered:
            error = "the workflow continued as new while this update was still waiting"
            self.decide(Kind.UPDATED, id=number, error=error)
        optional_fields: dict[str, Any] = {
            "updates": list(self.handlers.early_updates),
            "cancel": self._cancel_next,
            "deadline": self.deadline and self.deadline.isoformat(),
        }
        continued = self.decide(
            Kind.CONTINUED, name=self.workflow.name, **values, chapter=self.chapter + 1, after=self._seq,
            seed=self._seed, run=self.run_id, signals=list(self.handlers.early), rules=RULES, python=PYTHON,
            **{name: value for name, value in optional_fields.items() if value},
        )  # fmt: skip
        self._begin(continued.data)

    # Results of activities, and messages.

    def _end(self, pending: Pending, ended: dict[str, Any]) -> None:
        name, future = pending.request.data["name"], pending.future
        if future.done():  # the code has cancelled the activity
            return
        if "error" in ended:
            future.set_exception(
                ActivityError(name, ended.get("reason", ""), ended["error"], data.fresh(ended.get("details")))
            )
            return
        result = data.fresh(ended.get("result"))
        try:
            future.set_result(
                self._context.run(data.result_of, pending.returns, result) if pending.returns else result
            )
        except ValueError as error:
            future.set_exception(ActivityError(name, "result", f"its result is of another type: {error}"))

    def _signal(self, signal: dict[str, Any]) -> None:
        function = self.handlers.signals.get(signal["name"])
        if function is None or self._is_finishing:
            self.handlers.early.append(signal)
        else:
            self._handler_task(self._handle(function, signal))

    def _take_early_updates(self) -> bool:
        """Handle the updates that arrived before the code had a function for updates."""
        if not self.handlers.early_updates or not self.handlers.updates or self._is_finishing:
            return False
        early = list(self.handlers.early_updates)
        self.handlers.early_updates.clear()
        for update in early:
            self._update(update)
        return True

    def _update(self, update: dict[str, Any]) -> None:
        handler, number = self.handlers.updates.get(update["name"]), update["id"]
        if self.rules >= 2 and (self._is_finishing or not self.handlers.updates):
            self.handlers.early_updates.append(update)
        elif (error := self._refusal(handler, update)) is not None:
            self.decide(
                Kind.UPDATED, id=number, error=error, **({"refused": True} if self.rules >= 2 else {})
            )
        else:
            assert handler is not None
            self._unanswered[number] = None
            self._handler_task(self._answer(handler.function, update))

    def _refusal(self, handler: messages.Update | None, update: dict[str, Any]) -> str | None:
        """Return the reason for refusing an update. The validator runs once; a replay uses its recorded result."""
        if self.is_replaying and self.rules >= 2 and (handler or update["id"] in self._refusals):
            return self._refusals.get(update["id"])
        if handler is None:
            return f"this workflow has no update {update['name']}; it has: {messages.known(self.handlers.updates)}"
        try:
            if handler.check is not None:
                with changes_undone(handler.check) if self.rules >= 2 else nullcontext():
                    self._call_read_only(handler.check, update)
        except Exception as error:
            return describe(error)
        return None

    async def _answer(self, function: Callable[..., Any], update: dict[str, Any]) -> None:
        outcome: dict[str, Any]
        try:
            args, kwargs = self.arguments(function, update)
            result = function(*args, **kwargs)
            result = await result if asyncio.iscoroutine(result) else result
            outcome = {
                "result": data.pack_result(function, result) if self.rules >= 3 else data.to_json(result)
            }
        except ContinueAsNew:
            raise
        except BaseException as error:
            outcome = {"error": describe(error)}
        if not self._loop.closed:
            self._unanswered.pop(update["id"], None)
            self.decide(Kind.UPDATED, id=update["id"], **outcome)

    # Comparison of the history with the decisions of the code.

    def _expect_no_decision(self, recorded: str) -> None:
        if self._decided:
            raise self._differs(recorded, str(self._decided[0]))

    def _compare(self, recorded: Event, rules: int) -> None:
        """Check that the next decision is the recorded one."""
        decision = self._decided.popleft() if self._decided else None
        if decision is None or (decision.kind, decision.seq, decision.data.get("name")) != (
            recorded.kind, recorded.seq, recorded.data.get("name"),
        ):  # fmt: skip
            raise self._differs(str(recorded), str(decision or "nothing"))
        if rules >= 2:
            for name in _VALUES:
                if decision.data.get(name) != recorded.data.get(name):
                    before, now = (data.quoted(event.data.get(name)) for event in (recorded, decision))
                    raise ArgumentsError(self.events, str(recorded), name, before, now)
        if (
            decision.seq in self._timers
        ):  # the recorded time counts, even if the code now computes another one
            at = datetime.fromisoformat(recorded.data["fireAt"]).astimezone(UTC)
            self._timers[decision.seq] = (at, self._timers[decision.seq][1])

    def _differs(self, recorded: str, now: str) -> DeterminismError:
        python = f"Python {self._python}" if self._python not in ("", PYTHON) else ""
        return DeterminismError(self.events, recorded, now, began_with=python)


def _with_early_signals(inputs: Sequence[Event]) -> Iterator[Event]:
    """Add signals that arrived before the start to the first event, so that code which never waits receives them."""
    if not inputs or inputs[0].kind is not Kind.STARTED:
        yield from inputs
        return
    started, *later_inputs = inputs
    signals = [event.data for event in later_inputs if event.kind is Kind.SIGNAL]
    fields = {**started.data, "rules": RULES, "python": PYTHON, **({"signals": signals} if signals else {})}
    yield Event(kind=started.kind, at=started.at, data=fields, item=started.item)
    yield from (event for event in later_inputs if event.kind is not Kind.SIGNAL)


class _Code(Wrapper):
    """Coroutine of the main function. If `leaves_with` is set, it is raised instead of the next cancellation."""

    leaves_with: ContinueAsNew | None = None

    def throw(self, *error: Any) -> Any:
        if self.leaves_with is not None:
            error, self.leaves_with = (self.leaves_with,), None
        return super().throw(*error)
