"""Repair of a workflow: corrected code continues after a failure, and no finished work is repeated.

The history before the failure's first cause (`causes`) is copied and replayed as usual. The later steps are the
*script*: their inputs are passed to the code again, with their times, except for the failures that were causes. The
code writes a new history, in which other tasks take the same decisions as before.

Activities and children that are not in the copy, or have not ended in it, are *earlier calls*. A request with the
same name and arguments is that call: it gets the recorded outcome or, if there is none, the same idempotency key.
Calls that the script does not reach, such as those of a `finally` block, wait for their request until the chapter
ends.

Arguments that are not recorded are compared by their digest. They may also differ in each replay, for example by the
timestamps in an agent's messages, so such a call is otherwise identified by its name and its position in its step.

A call is the data of its request, and:
- `kind`; `runId`: its idempotency key, or the run of a child,
- `result` or `error`, `reason`, `details` and `repeatable`: its outcome,
- `step`: the step of the script that requested it; without one, `seq` names a pending request of the copy,
- `failed`: it is a cause, or its failure was still being handled, so it may get other arguments,
- `hasWork`: it is a child that has done work.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from math import inf
from typing import Any

from tocsin.workflows import codec
from tocsin.workflows.engine.answers import Answers
from tocsin.workflows.engine.identity import hash_of, key_fields, sorted_json
from tocsin.workflows.errors import RepeatError
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Kind, without
from tocsin.workflows.values.added_fields import RecordClasses

Call = dict[str, Any]
OUTCOME = ("result", "error", "reason", "details", "type", "repeatable")
# Reasons of requests that a repair refuses; the next repair executes a repeated cleanup.
REFUSALS = REPEATED_WORK, REPEATED_CLEANUP = "repeated_work", "repeated_cleanup"
_NO_STEP: dict[str, Any] = {"number": -1, "timers": [], "notes": [], "jumps": []}


def outcome_of(call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the outcome of a call as data of the event that ends it; empty if it has none."""
    return {name: call[name] for name in OUTCOME if name in call}


def opened(script: Mapping[str, Any], open_value: Callable[[Any], Any]) -> dict[str, Any]:
    """Return a stored script with decoded values."""
    steps = [
        step
        | {
            "data": codec.each(step["data"], open_value),
            "notes": [codec.each(note, open_value) for note in step["notes"]],
        }
        for step in script["steps"]
    ]
    return codec.each(script, open_value) | {"steps": steps}


def _changed(name: str) -> str:
    return (
        f"the repair stopped: the code no longer calls {name} with the arguments of the run that failed, so its work "
        "could be executed twice. Restore that call and reset the workflow again, or repeat the work with "
        "`tocsin workflow reset --event N`."
    )


_cached_json = lru_cache(maxsize=1000)(sorted_json)


def digest_of(request: Mapping[str, Any]) -> str:
    """Return a hash of the arguments of a request."""
    return hash_of(request.get("args"), request.get("kwargs"))


def _function(kind: str, request: dict[str, Any]) -> str:
    parts = (kind, request.get("name"), request.get("task"), request.get("id"), request.get("awaited"))
    return _cached_json(parts) if parts[2] is None else sorted_json(parts)


def signature_of(kind: str, request: dict[str, Any]) -> str:
    """Return a text that is the same for requests with the same function and arguments."""
    return f"{_function(kind, request)} {request.get('digest') or digest_of(request)}"


def corrected_key(call: Call, request: Mapping[str, Any]) -> dict[str, Any]:
    """Return the key of a call for a request with other arguments, which `activity.once` must tell apart."""
    before, now = (hash_of(call["runId"], item.get("digest") or digest_of(item)) for item in (call, request))
    return key_fields(call) | {"variants": [*call.get("variants", [before]), now]}


def _is_regular(call: Mapping[str, Any]) -> bool:
    """Return whether corrected code is expected to make this call with the same arguments."""
    return not (call.get("cleanup") or call.get("failed"))


def _has_effect(call: Call) -> bool:
    """Return whether a call has done work, or has an outcome on which the code has acted."""
    return bool(
        call.get("hasWork") or call.get("awaited") is False or (outcome_of(call) and not call.get("failed"))
    )


class EarlierCalls:
    """Calls of the repaired run that the code has not requested again."""

    def __init__(self, calls: Iterable[Call], classes: RecordClasses) -> None:
        self._classes = classes
        self._calls: dict[str, Call] = {}  # by `runId`
        self._by_function: dict[str, dict[str, Call]] = defaultdict(dict)  # then by `runId`
        self._by_signature: dict[str, deque[Call]] = defaultdict(deque)
        # Calls whose arguments the code may not compute again, by name and by the block that has made them.
        self._volatile: Counter[tuple[str, str | None]] = Counter()
        for call in calls:
            self._calls[call["runId"]] = call
            self._by_function[_function(call["kind"], call)][call["runId"]] = call
            self._by_signature[signature_of(call["kind"], call)].append(call)
            self._count(call, 1)

    def _count(self, call: Call, change: int) -> None:
        if "volatile" in call and not call.get("failed"):
            self._volatile[call["name"], call.get("cleanup")] += change

    def __bool__(self) -> bool:
        return bool(self._calls)

    def __contains__(self, call: Call) -> bool:
        return call["runId"] in self._calls

    def remaining(self) -> list[Call]:
        """Return the calls for an event of the history."""
        return [without(call, "seq", "step") for call in self._calls.values()]

    def take(self, kind: Kind, request: dict[str, Any], step: int | None = None) -> Call | None:
        """Remove and return the call that the request repeats, preferably one of this step.

        A call of an `except` block belongs to the failure: the same call on the way to success is another one.
        """
        first = None
        for call in self._by_signature.get(signature_of(kind, request)) or self._with_other_fields(
            kind, request
        ):
            if call.get("cleanup") != "except" or request["cleanup"]:
                first = first or call
                if step is None or call.get("step") == step:
                    return self.remove(call)
        return first and self.remove(first)

    def _with_other_fields(self, kind: Kind, request: dict[str, Any]) -> Iterator[Call]:
        """Yield the calls whose arguments differ from those of the request only by fields of another release."""
        if self._classes and "args" in request:
            for call in self._by_function[_function(kind, request)].values():
                if all(self._classes.are_same(call.get(name), request[name]) for name in ("args", "kwargs")):
                    yield call

    def remove(self, call: Call) -> Call:
        """Remove and return a call."""
        self._by_signature[signature_of(call["kind"], call)].remove(call)
        del self._by_function[_function(call["kind"], call)][call["runId"]]
        self._count(call, -1)
        return self._calls.pop(call["runId"])

    def refusal(self, request: dict[str, Any], *, only_cleanup: bool = False) -> dict[str, str]:
        """Return the outcome of a new request that may be an earlier call with another time or random number."""
        name = request["name"]
        if "volatile" not in request:
            return {}
        if self._volatile[name, None] and not only_cleanup:
            return {"reason": REPEATED_WORK, "error": _changed(name)}
        if self._volatile[name, "finally"] or (request["cleanup"] and self._volatile[name, "except"]):
            error = (
                f"the repair stopped: {name} was executed with other arguments while the failure was handled, so its "
                "work could be executed twice. If that is harmless, reset the workflow again."
            )
            return {"reason": REPEATED_CLEANUP, "error": error}
        return {}


def identify(
    answers: Answers, calls: EarlierCalls, kind: Kind, request: dict[str, Any], new: Call, ids: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]] | None:
    """Return the key and the outcome to pass on for a request in or after a repair; None for an ordinary request.

    `new` has the `seq` and `runId` of a new call, `ids` the recorded key. Raises RepeatError.
    """
    own = {"runId": new["runId"]}
    if answers.is_repair:
        call = answers.request(kind, request, new["seq"], own["runId"]) or own
    elif (earlier := calls.take(kind, request)) is not None:
        call = earlier
    else:
        is_allowed = "runId" in ids and "reused" not in ids  # by a later repair
        if is_allowed or not (refusal := calls.refusal(request)):
            return None
        call = own | refusal
    outcome, is_awaited = outcome_of(call), request.get("awaited", True)
    if outcome and not is_awaited:
        raise RepeatError(call["error"])
    is_reused = outcome or (call is not own and not is_awaited)
    # A script has the outcomes of its calls among its steps.
    return key_fields(call) | ({"reused": True} if is_reused else {}), {} if answers.is_repair else outcome


class Script(Answers):
    """Progress of a repair through the steps of its script. `seq` of the old history is called `old`."""

    is_live, is_repair = False, True

    def __init__(self, script: Mapping[str, Any], run_id: str, at: str, classes: RecordClasses) -> None:
        """`run_id` and `at` are the new run and the present time."""
        self._jump = {"at": at, "run": run_id}
        self._patches = set(script["patches"])
        # Calls by the number of their new request.
        self.attached: dict[int, Call] = {
            call["seq"]: call for call in script["calls"] if "seq" in call and "step" not in call
        }
        self.calls = EarlierCalls(
            (call for call in script["calls"] if "seq" not in call or "step" in call), classes
        )
        self.new_timers: set[int] = set()
        self._first_cause: int = script["firstCause"]
        self._copied_seq: int = script["seq"]
        self._seqs: dict[int, int] = {}  # new numbers by the old ones
        self._by_step: dict[int, list[Call]] = defaultdict(list)
        for call in script["calls"]:
            if "step" in call:
                self._by_step[call["step"]].append(call)
        self._unrecorded: dict[str, deque[Call]] = defaultdict(deque)  # calls by name, in their order
        for call in script["calls"]:
            if "step" in call and "recordArgs" in call and not call.get("cleanup"):
                self._unrecorded[call["name"]].append(call)
        self.begin(_NO_STEP)

    def begin(self, step: dict[str, Any]) -> None:
        """Prepare a step, whose input is passed next."""
        self._step = step
        # Corrected code is checked anew, so refusals of values are left out.
        self._notes: deque[EventData] = deque(note for note in step["notes"] if "check" not in note)
        self._timers: dict[str, deque[int]] = defaultdict(deque)
        for timer in step["timers"]:
            self._timers[timer["fireAt"]].append(timer["seq"])
        calls = [call for call in self._by_step[step["number"]] if call in self.calls]
        self._expected = {
            entry["seq"] for entry in (*calls, *step["timers"], *self._notes) if _is_regular(entry)
        }
        self._new_requests: dict[str, list[int]] = defaultdict(list)  # their numbers by name
        self._is_cause = bool(
            any(call.get("failed") for call in calls) or step.get("raised") or step.get("open")
        )
        # Each follows the old decisions up to its `seq`: those of earlier repairs, and the new one after all.
        self._jumps = deque([*step["jumps"], *([{"seq": inf, **self._jump}] if step.get("raised") else ())])

    def begin_new_step(self) -> None:
        """Prepare for inputs that are no steps of the script, to which the code responds freely."""
        self.begin(_NO_STEP | {"open": True})

    def repeats(self, decisions: int) -> bool:
        """Return False once the code has reached a cause."""
        return not self._is_cause or bool(self._expected)

    def has_patch(self, change: str) -> bool:
        return change in self._patches

    def jumps(self) -> Iterator[dict[str, Any]]:
        """Yield the time and the run of each repair, once, when the code has reached the place where it raised."""
        while self._jumps and all(old > self._jumps[0]["seq"] for old in self._expected):
            yield without(self._jumps.popleft(), "seq")

    def new_seq(self, old: int) -> int:
        """Return the new number of a request or timer; 0 if the code has not made it again."""
        return old if old <= self._copied_seq else self._seqs.get(old, 0)

    def request(self, kind: Kind, request: dict[str, Any], seq: int, run_id: str) -> Call | None:
        """Return the earlier call for a request, or its refusal. `run_id` is that of a new call."""
        call = self.calls.take(kind, request, self._step["number"]) or self._take_by_position(request)
        if call is None and (refusal := self.calls.refusal(request, only_cleanup=True)):
            self.attached[seq] = {"runId": run_id, **refusal}
            return self.attached[seq]
        if call is None:
            self._new_requests[request["name"]].append(seq)
            return None
        self._match(call.get("seq", 0), seq)
        if call.get("awaited", True):
            self.attached[seq] = call
        return call

    def _take_by_position(self, request: dict[str, Any]) -> Call | None:
        """Remove and return this step's next call with unrecorded arguments, unless an earlier one is missing."""
        calls = self._unrecorded[request["name"]]
        while calls and calls[0] not in self.calls:
            calls.popleft()
        is_next = calls and calls[0]["step"] == self._step["number"] and not request["cleanup"]
        return self.calls.remove(calls.popleft()) if is_next else None

    def timer(self, fire_at: str, seq: int) -> None:
        """Note a timer of the code."""
        if olds := self._timers.get(fire_at):
            self._match(olds.popleft(), seq)
        else:
            self.new_timers.add(seq)

    def next_note(self, recorded: EventData | None) -> EventData | None:
        return self._notes[0] if self._notes else None

    def note(self, args: Any) -> EventData | None:
        """Remove the next side effect of this step; return it unless its arguments were corrected."""
        if not self._notes:
            return None
        note = self._notes.popleft()
        self._expected.discard(note["seq"])
        return without(note, "seq", "cleanup") if note.get("args") == args else None

    def _match(self, old: int, seq: int) -> None:
        self._seqs[old] = seq
        self._expected.discard(old)

    def end_step(self) -> dict[int, Call]:
        """Return the unfinished activities whose arguments were corrected, by the numbers of the new requests.

        Raises RepeatError if the code has changed finished work.
        """
        number = self._step["number"]
        corrected: dict[str, list[Call]] = defaultdict(list)
        for call in self._by_step[number]:
            is_replaced = call["name"] in self._new_requests
            if (
                call not in self.calls
                or call.get("cleanup")
                or not (is_replaced or number < self._first_cause)
            ):
                continue
            if _has_effect(call) and (is_replaced or not call.get("failed")):
                raise RepeatError(_changed(call["name"]))
            if is_replaced and call["kind"] == Kind.ACTIVITY_WANTED and not _has_effect(call):
                corrected[call["name"]].append(call)
        replaced = {}
        for name, calls in corrected.items():
            if len(calls) == len(self._new_requests[name]):  # otherwise it is unknown which is which
                for seq, call in zip(self._new_requests[name], calls, strict=True):
                    replaced[seq] = self.calls.remove(call)
        return replaced
