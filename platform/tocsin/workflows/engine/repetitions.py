"""Guard that keeps a repair from repeating finished work with other arguments. Pure.

A new request is in *doubt* while the repaired run has finished calls of the same function that the code has not made
again. It is executed only if a `rehearsal` shows that the code makes all those calls as well. Otherwise the request
is *withheld*, which its event records, and the repair stops. The stop of a child also stops its parent.

A call that was in progress counts as finished. A failed call that the code has caught counts as a new request.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Callable, Container, Hashable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from tocsin.workflows.engine.earlier_calls import (
    Call,
    EarlierCalls,
    call_signature,
    outcome_of,
    text_and_readings,
)
from tocsin.workflows.engine.readings import Readings
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Event
from tocsin.workflows.values.plain_json import quoted

REPAIR_STOPPED = "repair_stopped"  # reason of a workflow's failure
# A stop waits this long for calls in progress, because their interruption may leave their outcome unknown.
STOP_GRACE = timedelta(minutes=5)
_MAX_CALL_CHARS = 300


@dataclass(slots=True)
class Forecast:
    """Requests of a rehearsal, and the earlier calls that it has not reached."""

    unreached: EarlierCalls
    readings: Readings
    # The name and the earlier call of each request.
    path: dict[int, tuple[str, str | None]] = field(default_factory=dict)
    signatures: set[str] = field(default_factory=set)  # of its new requests
    # The earlier calls of requests that differ only by the code's readings; None for a new request.
    alike: dict[Hashable, list[str | None]] = field(default_factory=lambda: defaultdict(list))
    uuids: dict[str, str] = field(default_factory=dict)  # of a whole repair; see `alignment`
    is_followed: bool = True  # the real code has taken the same path so far

    def add(self, request: Event, earlier: Call | None) -> None:
        """Add a request of the rehearsal."""
        run_id = earlier["runId"] if earlier else None
        self.path[request.seq] = (request.data["name"], run_id)
        if _is_new_work(earlier):
            self.signatures.add(call_signature(request.kind, request.data))
        text, readings = text_and_readings(request.kind, request.with_arguments().data)
        data = self.readings.without_own(readings, is_volatile="volatile" in request.data)
        self.alike[text, data].append(run_id)

    def ambiguous_calls(self) -> set[str]:
        """Return the keys of the earlier calls that another request might have taken as well."""
        return {run_id for run_ids in self.alike.values() if len(run_ids) > 1 for run_id in run_ids if run_id}

    def covers(self, request: Event) -> bool:
        """Return whether the rehearsal has made this request."""
        return self.is_followed or call_signature(request.kind, request.data) in self.signatures


class Doubt(NamedTuple):
    """New request. `contested` are its random UUIDs that earlier calls had, and may not share."""

    request: Event
    is_repeatable: bool
    contested: set[str]


class _Stop(NamedTuple):
    """Withheld request, or child that has stopped."""

    at: datetime
    cause: str
    functions: list[str]
    is_awaited: bool = True


class RepetitionGuard:
    """Doubts and withheld requests of one chapter, by the numbers of the requests."""

    def __init__(self) -> None:
        self.doubts: dict[int, Doubt] = {}
        self.stops: dict[int, _Stop] = {}
        self.forecast: Forecast | None = None
        self.recording: Forecast | None = None  # in a rehearsal, which has no doubts

    def note_request(self, request: Event, earlier: Call | None, doubt: Doubt | None) -> None:
        """Note a request in or after a repair. It has no doubt if the history has it."""
        if self.recording is not None:
            self.recording.add(request, earlier)
            return
        step = (request.data["name"], earlier["runId"] if earlier else None)
        if self.forecast is not None and self.forecast.path.get(request.seq) != step:
            self.forecast.is_followed = False
        if doubt and _is_new_work(earlier):
            self.doubts[request.seq] = doubt

    def note_withheld(self, request: Event) -> None:
        """Note a request whose event has `withheld`."""
        data = request.data
        functions = [] if data.get("child") in self.stops else [data["name"]]
        self.stops[request.seq] = _Stop(request.at, data["withheld"], functions, data.get("awaited", True))

    def note_stopped_child(self, end: Event, name: str) -> None:
        """Note the end of a child whose repair has stopped."""
        details = end.data["details"]
        self.stops[end.seq] = _Stop(end.at, f"in the child {name} {details['cause']}", details["functions"])

    def resolve(self, calls: EarlierCalls, rehearse: Callable[[], Forecast] | None) -> list[Event]:
        """Decide all doubts, and return the withheld requests. An ended chapter needs no rehearsal."""
        doubts = self.doubts
        self.doubts = {}
        is_current = bool(self.stops)  # a stopping repair needs no further forecast
        withheld = []
        for doubt in doubts.values():
            request = doubt.request
            is_unforeseen = doubt.contested and not (self.forecast and self.forecast.covers(request))
            if rehearse and not is_current and (is_unforeseen or self._endangered(doubt, calls)):
                self.forecast = rehearse()
                is_current = True
            if cause := self._cause_to_withhold(doubt, calls):
                request.data["withheld"] = cause
                self.note_withheld(request)
                withheld.append(request)
        return withheld

    def _cause_to_withhold(self, doubt: Doubt, calls: EarlierCalls) -> str | None:
        request = doubt.request.with_arguments().data
        if (stop_of_child := self.stops.get(request.get("child", 0))) is not None:
            return stop_of_child.cause  # a handle cannot reach a child that has not started
        if (call := self._endangered(doubt, calls)) is None:
            return None
        new = _call_text(request)
        earlier = _call_text(call)
        state = "finished" if outcome_of(call) or call.get("awaited") is False else "unfinished"
        return f"before {new}, which may repeat the {state} call {earlier} with other arguments"

    def _endangered(self, doubt: Doubt, calls: EarlierCalls) -> Call | None:
        """Return an earlier call that the request may repeat."""
        request = doubt.request
        is_foreseen = self.forecast is not None and self.forecast.covers(request)
        unreached = self.forecast.unreached if self.forecast and is_foreseen else calls
        candidates = unreached.endangered_by(request.data, is_repeatable=doubt.is_repeatable)
        return next((call for call in candidates if call in calls), None)

    def forget_dropped(self, pending: Container[int]) -> None:
        """Remove the stops of requests that the code no longer needs."""
        self.stops = {seq: stop for seq, stop in self.stops.items() if seq in pending or not stop.is_awaited}

    @property
    def deadline(self) -> datetime | None:
        """Time at which the repair stops although calls are in progress."""
        return next((stop.at + STOP_GRACE for stop in self.stops.values()), None)

    def failure(self, workflow_id: str) -> EventData:
        """Return the data of the event that stops the repair."""
        cause = next(iter(self.stops.values())).cause
        functions = sorted({name for stop in self.stops.values() for name in stop.functions})
        options = [word for name in functions for word in ("--repeat", name)]
        command = shlex.join(["tocsin", "workflow", "reset", workflow_id, *options])
        return {
            "error": f"the repair stopped {cause}. Pass the earlier arguments in the code and reset the workflow "
            f"again, or repeat every finished call whose arguments have changed with: {command}",
            "reason": REPAIR_STOPPED,
            "cut": True,
            "details": {"cause": cause, "functions": functions},
        }


def _is_new_work(earlier: Call | None) -> bool:
    """Return whether a request with this earlier call may do the work of another call."""
    return earlier is None or "withheld" in earlier or "wasCaught" in earlier


def _call_text(call: Mapping[str, Any]) -> str:
    """Return a call as it would appear in code."""
    if "task" in call:
        arguments = [f"{name}={quoted(value)}" for name, value in next(iter(call["task"].values())).items()]
    elif "args" in call:
        keywords = (f"{name}={quoted(value)}" for name, value in call["kwargs"].items())
        arguments = [*map(quoted, call["args"]), *keywords]
    else:
        arguments = ["arguments not recorded"]
    return f"{call['name']}({', '.join(arguments)[:_MAX_CALL_CHARS]})"
