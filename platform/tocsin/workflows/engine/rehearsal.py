"""Rehearsal of a repair: a copy of the workflow runs ahead, to find the earlier calls that its code will make again.

The copy executes and stores nothing. A new call immediately gets an earlier result of its function, and timers fire
immediately. Code that then waits for a message is cancelled, so that it reaches its `finally` blocks. A wrong result
keeps the copy from reaching a call, which stops the repair needlessly. The result of a reused call is chosen last,
because the code may pass it on to a finished call, which then only seems to be reached.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, Protocol

from tocsin.workflows.engine.answers import Answers
from tocsin.workflows.engine.earlier_calls import Call, EarlierCalls, call_signature
from tocsin.workflows.engine.readings import Readings
from tocsin.workflows.engine.repair import Script
from tocsin.workflows.engine.repetitions import Forecast, RepetitionGuard
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import ENDS_OF_REQUESTS, REQUESTS, Event, Kind

MAX_IDLE_ROUNDS = 1000  # in which the code makes no earlier call
LAST_ROUNDS = 5  # after all earlier calls, in which the last item of a batch makes its further requests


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


class RehearsedScript(Script):
    """Script of a repair in the copy, which logs and emits nothing, and calls no side effects."""

    def repeats(self, decisions: int) -> bool:
        return True

    def note(self, args: Any) -> EventData:
        return super().note(args) or {"value": None}


def start_forecast(copy: Copy) -> Forecast:
    """Return a forecast to which the copy adds its further requests."""
    copy.guard.recording = Forecast(copy.earlier_calls, copy.readings)
    return copy.guard.recording


def run_ahead(copy: Copy, history: Sequence[Event]) -> None:
    """Let the copy continue after its history, until it has made the earlier calls or cannot reach them."""
    calls = copy.earlier_calls
    chapter = copy.chapter
    results = _Results(history, calls.remaining())
    copy.guard.stops.clear()
    copy.continue_in(Rehearsing())
    idle_rounds = 0
    while (
        not copy.ended
        and copy.chapter == chapter
        and idle_rounds < (MAX_IDLE_ROUNDS if calls else LAST_ROUNDS)
    ):
        unreached = len(calls)
        if not (copy.answer([]) or copy.answer(_next_inputs(copy, results))):
            break
        idle_rounds = idle_rounds + 1 if len(calls) == unreached else 0


def _next_inputs(copy: Copy, results: _Results) -> list[Event]:
    if requests := copy.pending:
        return [
            Event(
                kind=ENDS_OF_REQUESTS[request.kind],
                at=copy.now,
                data={"seq": request.seq, "result": results.invent(request)},
            )
            for request in requests
        ]
    timers = copy.due(copy.wakes_at) if copy.wakes_at else []
    return timers or [Event(kind=Kind.CANCEL, at=copy.now)]


class _Results:
    """Known results of each function, the newest first. Those that this run has computed are preferred."""

    def __init__(self, history: Sequence[Event], calls: Iterable[Call]) -> None:
        requests = {event.seq: event.data for event in history if event.kind in REQUESTS}
        reused: list[tuple[str, Any]] = []
        computed: list[tuple[str, Any]] = []
        for end in history:
            is_result = end.kind in ENDS_OF_REQUESTS.values() and "result" in end.data
            if is_result and (request := requests.get(end.seq)):
                (reused if "reused" in request else computed).append((request["name"], end.data["result"]))
        unreached = [(call["name"], call["result"]) for call in calls if "result" in call]
        self._by_name: dict[str, list[Any]] = defaultdict(list)
        for name, result in reversed([*reused, *unreached, *computed]):
            self._by_name[name].append(result)
        self._counts: Counter[str] = Counter()

    def invent(self, request: Event) -> Any:
        """Return a result. A repeated request gets the next one, so that a loop that polls comes to its end."""
        signature = call_signature(request.kind, request.data)
        results = self._by_name[request.data["name"]] or [None]
        result = results[self._counts[signature] % len(results)]
        self._counts[signature] += 1
        return result
