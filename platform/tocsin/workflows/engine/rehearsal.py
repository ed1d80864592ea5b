"""Rehearsal of a repair: a copy of the workflow runs ahead, to find the earlier calls that its code will make again.

The copy executes and stores nothing. A new call immediately gets an earlier result of its function, and timers fire
immediately. Code that then waits for a message is cancelled, so that it reaches its `finally` blocks. A wrong result
can only keep the copy from reaching a call, which stops the repair needlessly.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Protocol

from tocsin.workflows.engine.answers import Answers
from tocsin.workflows.engine.earlier_calls import Call, EarlierCalls
from tocsin.workflows.engine.readings import Readings
from tocsin.workflows.engine.repetitions import Forecast, RepetitionGuard
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import ENDS_OF_REQUESTS, REQUESTS, Event, Kind

MAX_IDLE_ROUNDS = 1000  # in which the code makes no earlier call


class Copy(Protocol):
    """Execution that runs ahead; see `Execution`."""

    chapter: int
    ended: bool
    earlier_calls: EarlierCalls
    guard: RepetitionGuard
    readings: Readings

    @property
    def now(self) -> datetime: ...
    @property
    def wakes_at(self) -> datetime | None: ...
    @property
    def pending(self) -> list[Event]: ...
    def due(self, now: datetime) -> list[Event]: ...
    def replay(self, history: Iterable[Event], *, open_end: bool = False) -> None: ...
    def continue_in(self, mode: Answers) -> None: ...
    def answer(self, inputs: Sequence[Event]) -> list[Event]: ...


class Rehearsing(Answers):
    """Mode of the copy: it logs and emits nothing, takes new patches, and calls no side effects."""

    is_live = False

    def repeats(self, decisions: int) -> bool:
        return True

    def has_patch(self, change: str) -> bool:
        return True

    def note(self, args: Any) -> EventData:
        return {"value": None}


def rehearse(copy: Copy, history: Sequence[Event]) -> Forecast:
    """Replay the history of a chapter in a new execution, and let it run ahead. Raises DeterminismError."""
    copy.replay(history, open_end=True)
    calls, chapter = copy.earlier_calls, copy.chapter
    results = _results_by_name(history, calls.remaining())
    forecast = copy.guard.recording = Forecast(calls, {}, set(), copy.readings.aliases)
    copy.guard.stops.clear()
    copy.continue_in(Rehearsing())
    idle_rounds = 0
    while calls and not copy.ended and copy.chapter == chapter and idle_rounds < MAX_IDLE_ROUNDS:
        unreached = len(calls)
        if not (copy.answer([]) or copy.answer(_next_inputs(copy, results))):
            break
        idle_rounds = idle_rounds + 1 if len(calls) == unreached else 0
    return forecast


def _next_inputs(copy: Copy, results: Mapping[str, Any]) -> list[Event]:
    if requests := copy.pending:
        return [
            Event(
                kind=ENDS_OF_REQUESTS[request.kind],
                at=copy.now,
                data={"seq": request.seq, "result": results.get(request.data["name"])},
            )
            for request in requests
        ]
    timers = copy.due(copy.wakes_at) if copy.wakes_at else []
    return timers or [Event(kind=Kind.CANCEL, at=copy.now)]


def _results_by_name(history: Sequence[Event], calls: Iterable[Call]) -> dict[str, Any]:
    """Return a result of each function. The history's are preferred, because they lead to no unreached call."""
    names = {event.seq: event.data["name"] for event in history if event.kind in REQUESTS}
    ends = (event for event in history if event.kind in ENDS_OF_REQUESTS.values() and event.seq in names)
    results = {call["name"]: call["result"] for call in calls if "result" in call}
    return results | {names[event.seq]: event.data["result"] for event in ends if "result" in event.data}
