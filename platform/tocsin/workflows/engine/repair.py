"""Repair of a workflow: corrected code continues after a failure, and no finished work is repeated.

The history before the failure's first cause (`causes`) is copied and replayed as usual. The later steps are the
*script*: their inputs are passed to the code again, with their times, except for the failures that were causes. The
code writes a new history, in which other tasks take the same decisions as before.

Activities and children that are not in the copy, or have not ended in it, are `earlier_calls`. Those that the script
does not reach, such as the calls of a `finally` block, wait for their request until the chapter ends. `repetitions`
guards them against requests with other arguments.

Arguments that are not recorded are compared by their digest. They may also differ in each replay, for example by the
timestamps in an agent's messages, so such a call is otherwise identified by its name and its position in its step.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from math import inf
from typing import Any

from tocsin.workflows import codec
from tocsin.workflows.engine.answers import Answers
from tocsin.workflows.engine.earlier_calls import Call, EarlierCalls, digest_of, has_effect, outcome_of
from tocsin.workflows.engine.identity import hash_of, key_fields
from tocsin.workflows.engine.readings import Readings
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Event, Kind, without
from tocsin.workflows.values.added_fields import RecordClasses

# Reasons with which releases before 0.7.0 have refused a request, in place of withholding it.
REFUSALS = ("repeated_work", "repeated_cleanup")
_NO_STEP: dict[str, Any] = {"number": -1, "timers": [], "notes": [], "jumps": []}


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


def corrected_key(call: Call, request: Mapping[str, Any]) -> dict[str, Any]:
    """Return the key of a call for a request with other arguments, which `activity.once` must tell apart."""
    before, now = (hash_of(call["runId"], item.get("digest") or digest_of(item)) for item in (call, request))
    return key_fields(call) | {"variants": [*call.get("variants", [before]), now]}


def _is_regular(call: Mapping[str, Any]) -> bool:
    """Return whether corrected code is expected to make this call with the same arguments."""
    return not (call.get("cleanup") or call.get("failed"))


def ids_of(call: Call) -> dict[str, Any]:
    """Return the fields of a request that repeats an earlier call. It is `reused` if nothing is left to do."""
    is_reused = outcome_of(call) or (call.get("awaited") is False and "withheld" not in call)
    return key_fields(call) | ({"reused": True} if is_reused else {})


class Script(Answers):
    """Progress of a repair through the steps of its script. `seq` of the old history is called `old`."""

    is_live = False
    is_repair = True

    def __init__(
        self, script: Mapping[str, Any], run_id: str, at: str, classes: RecordClasses, readings: Readings
    ) -> None:
        """`run_id` and `at` are the new run and the present time."""
        self._jump = {"at": at, "run": run_id}
        self._patches = set(script["patches"])
        # Calls by the number of their new request.
        self.attached: dict[int, Call] = {
            call["seq"]: call for call in script["calls"] if "seq" in call and "step" not in call
        }
        self.calls = EarlierCalls(
            (call for call in script["calls"] if "seq" not in call or "step" in call), classes, readings
        )
        self.new_timers: set[int] = set()
        self._first_cause: int = script["firstCause"]
        # Timers at whose end the code raised, so that a correction may change their lengths.
        self._fatal_timers: set[int] = {
            step["data"]["seq"]
            for step in script["steps"]
            if step["kind"] == Kind.TIMER_FIRED and step["raised"]
        }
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

    def request(self, kind: Kind, request: dict[str, Any], seq: int) -> Call | None:
        """Remove and return the earlier call that a request repeats."""
        call = self.calls.take(kind, request, self._step["number"]) or self._take_by_position(request)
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

    def restore_timers(self, decisions: Iterable[Event]) -> dict[str, str]:
        """Give the timers of a step before the first cause their recorded times; return these by the new numbers.

        As in a replay, the position identifies a timer whose length the code has changed.
        """
        timers = [event for event in decisions if event.kind is Kind.TIMER_WANTED]
        if (
            self._step["number"] >= self._first_cause
            or len(timers) != len(self._step["timers"])
            or self.new_timers.isdisjoint(timer.seq for timer in timers)
        ):
            return {}
        times = {}
        for timer, recorded in zip(timers, self._step["timers"], strict=True):
            if recorded["seq"] in self._fatal_timers and recorded["fireAt"] != timer.data["fireAt"]:
                self._seqs.pop(recorded["seq"], None)
                self.new_timers.add(timer.seq)
            else:
                self._match(recorded["seq"], timer.seq)
                self.new_timers.discard(timer.seq)
                times[str(timer.seq)] = timer.data["fireAt"] = recorded["fireAt"]
        return times

    def restarts_in(self, step: Mapping[str, Any]) -> dict[str, str]:
        """Return the times that the reset of an earlier repair has given to timers, by their new numbers."""
        times = step.get("restarts", {})  # scripts before 0.7.0 have none
        return {str(seq): at for old, at in times.items() if (seq := self.new_seq(int(old)))}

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
        """Return the unfinished activities whose arguments were corrected, by the numbers of the new requests."""
        corrected: dict[str, list[Call]] = defaultdict(list)
        for call in self._by_step[self._step["number"]]:
            is_activity = call["kind"] == Kind.ACTIVITY_WANTED
            if call in self.calls and is_activity and not (call.get("cleanup") or has_effect(call)):
                corrected[call["name"]].append(call)
        replaced = {}
        for name, calls in corrected.items():
            if len(calls) == len(self._new_requests[name]):  # otherwise it is unknown which is which
                for seq, call in zip(self._new_requests[name], calls, strict=True):
                    replaced[seq] = self.calls.remove(call)
        return replaced
