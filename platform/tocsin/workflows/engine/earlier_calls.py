"""Calls of a repaired run that the new run has not made again. Pure.

A request with the same function and arguments is that call: it gets the recorded outcome or, if there is none, the
same idempotency key. The `readings` in the arguments may differ.

A call is the data of its request, and:
- `kind`; `runId`: its idempotency key, or the run of a child; `at`: the time of its request,
- `result` or `error`, `reason`, `details`, `repeatable`, `seed`, `drawn`, `redraw` and `order`: its outcome,
- `step`: the step of the script that requested it; without one, `seq` names a pending request of the copy,
- `after`: the `runId` of the child that it reaches through a handle,
- `ledBy`: the `runId` of the call whose end has led to its request,
- `follows`: the `runId` of a call that the code makes before it; see `alignment`,
- `isMissed`: only in a rehearsal: the previous rehearsal has not reached it; see `alignment`,
- `failed`: it is a cause, or its failure was still being handled, so it may get other arguments,
- `wasCaught`: the code has continued after its failure, perhaps with another try,
- `hasWork`: it is a child that has done work,
- `hasBegun`: it is an activity that was in progress,
- `afterReading`: the code had read its clock or random numbers since the first cause,
- `mayRepeat`: the operator allows it to run again with other arguments.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from functools import lru_cache
from itertools import chain
from typing import Any

from tocsin.clock import to_micros
from tocsin.model.tasks.celery_task import CHORD_TASK, FAILURE_TASK
from tocsin.workflows.engine.identity import hash_of, sorted_json
from tocsin.workflows.engine.readings import Readings, micros_of, split_readings
from tocsin.workflows.history.events import Kind, without
from tocsin.workflows.values.added_fields import RecordClasses

Call = dict[str, Any]
OUTCOME = ("result", "error", "reason", "details", "type", "repeatable", "seed", "drawn", "redraw", "order")
# Values of `mayRepeat`: the operator has named the function, or has asked for the failed calls.
ALWAYS = "always"
IF_REPEATABLE = "if_repeatable"
# These pass the outcomes of a canvas's tasks on, so new outcomes must run them again. The tasks are guarded.
_CANVAS_STEPS = (CHORD_TASK, FAILURE_TASK)

_cached_json = lru_cache(maxsize=1000)(sorted_json)


def outcome_of(call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the outcome of a call as data of the event that ends it; empty if it has none."""
    return {name: call[name] for name in OUTCOME if name in call}


def digest_of(request: Mapping[str, Any]) -> str:
    """Return a hash of the arguments of a request."""
    return hash_of(request.get("args"), request.get("kwargs"))


def call_signature(kind: str, request: Mapping[str, Any]) -> str:
    """Return a text that is the same for requests with the same function and arguments."""
    return f"{_function(kind, request)} {request.get('digest') or digest_of(request)}"


def has_effect(call: Call) -> bool:
    """Return whether a call has done work, or has an outcome on which the code has acted."""
    if "withheld" in call or (
        "child" in call and not call.get("args")
    ):  # that only waits for a child's start
        return False
    return bool(
        call.get("hasWork") or call.get("awaited") is False or (outcome_of(call) and not call.get("failed"))
    )


def may_have_effect(call: Call) -> bool:
    """Return whether a call would repeat work if it ran again with another idempotency key."""
    return has_effect(call) or "hasBegun" in call


def _function(kind: str, request: Mapping[str, Any]) -> str:
    parts = (kind, request.get("name"), request.get("task"), request.get("id"), request.get("awaited"))
    return _cached_json(parts) if parts[2] is None else sorted_json(parts)


def text_and_readings(kind: str, request: Mapping[str, Any]) -> tuple[str, list[str]]:
    """Return `split_readings` for the function and the arguments of a request."""
    values = request.get("arguments", request)
    return split_readings(_function(kind, request) + sorted_json((values.get("args"), values.get("kwargs"))))


def seen_readings(call: Call) -> list[str]:
    """Return the readings with which a call was executed."""
    return _as_seen(call, text_and_readings(call["kind"], call)[1])


def _as_seen(call: Call, readings: list[str]) -> list[str]:
    aliases = call.get("aliases", {})
    return [aliases.get(reading, reading) for reading in readings]


def _protection(call: Call) -> tuple[str, bool, bool]:
    """Return the name of a call, whether it is of an `except` block, and whether it may run again if repeatable."""
    return call["name"], call.get("cleanup") == "except", call.get("mayRepeat") == IF_REPEATABLE


class EarlierCalls:
    """Calls of the repaired run that the code has not requested again."""

    def __init__(self, calls: Iterable[Call], classes: RecordClasses, readings: Readings) -> None:
        self._classes = classes
        self._readings = readings
        self._calls: dict[str, Call] = {}  # by `runId`, like the inner dicts below
        self._by_function: dict[str, dict[str, Call]] = defaultdict(dict)
        self._by_signature: dict[str, deque[Call]] = defaultdict(deque)
        self._by_text: dict[str, deque[tuple[Call, list[str]]]] | None = None  # without their readings
        self._protected: dict[tuple[str, bool, bool], dict[str, Call]] = defaultdict(dict)
        self._seen_readings: set[str] = set()  # filled with `_by_text`
        self._predecessors: set[str] = set()  # values of `follows`
        self.just_ended: str | None = None  # `runId` of the call whose end the code is handling
        self._delays: set[int] = {0}  # microseconds by which the calls that were made again are late
        for call in calls:
            run_id = call["runId"]
            self._calls[run_id] = call
            if "follows" in call:
                self._predecessors.add(call["follows"])
            self._by_function[_function(call["kind"], call)][run_id] = call
            self._by_signature[call_signature(call["kind"], call)].append(call)
            is_exempt = call.get("mayRepeat") == ALWAYS or call["name"] in _CANVAS_STEPS
            if may_have_effect(call) and not is_exempt:
                self._protected[_protection(call)][run_id] = call

    def __len__(self) -> int:
        return len(self._calls)

    def __contains__(self, call: Call) -> bool:
        return call["runId"] in self._calls

    def remaining(self) -> list[Call]:
        """Return the calls for an event of the history."""
        return [without(call, "seq", "step") for call in self._calls.values()]

    def take(self, kind: Kind, request: dict[str, Any], step: int | None = None) -> Call | None:
        """Remove and return the call that the request repeats, preferably one that the same input has led to.

        The request has its time in `at`, and its block in `cleanup`.
        """
        predecessor = self.just_ended if self.just_ended in self._predecessors else None
        equal_calls = self._by_signature.get(call_signature(kind, request), ())
        similar_calls = chain(
            self._with_other_fields(kind, request), self._with_other_readings(kind, request)
        )
        # Items that overtake each other draw each other's UUIDs, so an equal call may be that of another item.
        candidates = equal_calls if equal_calls and predecessor is None else chain(equal_calls, similar_calls)
        first = None
        for call in candidates:
            has_same_input = (step is not None and call.get("step") == step) or (
                predecessor is not None and call.get("follows") == predecessor
            )
            if self._may_be_taken(call, request) and (
                has_same_input or call.get("follows") not in self._calls
            ):
                first = first or call
                if has_same_input or (step is None and predecessor is None):
                    return self.take_recorded(call["runId"], request)
        return first and self.take_recorded(first["runId"], request)

    def take_recorded(self, run_id: str, request: dict[str, Any]) -> Call | None:
        """Remove and return the call whose key a request has."""
        if (call := self._calls.get(run_id)) is None:
            return None
        self._delays.add(_delay(call, request))
        return self.remove(call)

    def _may_be_taken(self, call: Call, request: dict[str, Any]) -> bool:
        """A call of an `except` block belongs to the failure, and a call of a handle belongs to its child."""
        if call.get("cleanup") == "except" and not request["cleanup"]:
            return False
        return "child" not in call or call.get("after") not in self._calls

    def _with_other_fields(self, kind: Kind, request: dict[str, Any]) -> Iterator[Call]:
        """Yield the calls whose arguments differ from those of the request only by fields of another release."""
        if self._classes and "args" in request:
            for call in self._by_function[_function(kind, request)].values():
                if all(self._classes.are_same(call.get(name), request[name]) for name in ("args", "kwargs")):
                    yield call

    def _with_other_readings(self, kind: Kind, request: dict[str, Any]) -> Iterator[Call]:
        """Yield the calls whose arguments differ only by random UUIDs, or by times that moved with the clock."""
        text, readings = text_and_readings(kind, request)
        if not readings:
            return
        calls = self._calls_by_text().get(text, deque())
        while calls and calls[0][0] not in self:
            calls.popleft()
        for call, earlier_readings in calls:
            pairs = zip(readings, earlier_readings, strict=True)
            if call in self and all(self._is_same_reading(*pair, call, request) for pair in pairs):
                yield call

    def _is_same_reading(self, new: str, earlier: str, call: Call, request: dict[str, Any]) -> bool:
        if new == earlier:
            return True
        if (time := micros_of(new)) is None or (earlier_time := micros_of(earlier)) is None:
            seen = call.get("aliases", {}).get(earlier, earlier)
            return self._readings.may_name(new, seen, ignores_new_work="isMissed" in call)
        return time - earlier_time in self._delays or time - earlier_time == _delay(call, request)

    def _calls_by_text(self) -> dict[str, deque[tuple[Call, list[str]]]]:
        if self._by_text is None:
            self._by_text = defaultdict(deque)
            for call in self._calls.values():
                text, readings = text_and_readings(call["kind"], call)
                self._by_text[text].append((call, readings))
                self._seen_readings.update(_as_seen(call, readings))
        return self._by_text

    def has_had(self, reading: str) -> bool:
        """Return whether an earlier call was executed with this reading."""
        self._calls_by_text()
        return reading in self._seen_readings

    def remove(self, call: Call) -> Call:
        """Remove and return a call."""
        run_id = call["runId"]
        self._by_signature[call_signature(call["kind"], call)].remove(call)
        del self._by_function[_function(call["kind"], call)][run_id]
        self._protected[_protection(call)].pop(run_id, None)
        return self._calls.pop(run_id)

    def endangered_by(self, request: Mapping[str, Any], *, is_repeatable: bool) -> Iterator[Call]:
        """Yield the calls whose work a new request may repeat with other arguments."""
        for is_of_except in (False, True) if request.get("cleanup") else (False,):
            yield from self._protected[request["name"], is_of_except, False].values()
            if not is_repeatable:
                yield from self._protected[request["name"], is_of_except, True].values()


def _delay(call: Call, request: Mapping[str, Any]) -> int:
    """Return the microseconds from a call to its new request; 0 for a call of release 0.6.0, which has no time."""
    return to_micros(request["at"]) - to_micros(datetime.fromisoformat(call["at"])) if "at" in call else 0
