"""History of a workflow: the inputs that it received and the decisions that its code took.

An *input* comes from outside (its start, the end of an activity, a timer, a signal). A *decision* is the code's
response (an activity, a timer, its own end). Given the same inputs in the same order, the code takes the same
decisions. The inputs are therefore enough to restore a workflow, and the decisions show whether the code still
matches. Each decision is stored between the input that caused it and the next one.

A workflow that continues as new starts a *chapter*: its last decision is the first input of the next chapter, and
earlier events are no longer needed. Each chapter has its `rules`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from typing import Any, cast

import msgspec

from tocsin.json_body import VALUE_LIMIT
from tocsin.workflows.history.event_data import EventData, from_json
from tocsin.workflows.history.payload import Payload

WARN_EVENTS = 10_000  # above this, `workflow.info().long` is true and the worker logs a warning
WARN_BYTES = 20_000_000  # the same for the JSON of a chapter's events
MAX_EVENTS = 50_000  # a workflow with more events fails, with an error that explains the fix
MAX_VALUE_BYTES = VALUE_LIMIT  # JSON of the arguments or the result in one event, before the codec
MAX_ITEM_BYTES = 256 * 1024  # JSON of an item of a stream
# Reasons with which a parent cancels its activities and children. The database has the first two as well.
BY_PARENT = PARENT_ENDED, GIVEN_UP, STOPPED = (
    "its workflow has ended",
    "its workflow gave it up",
    "its workflow has cancelled it",
)
MAX_STORED_NAMES = 50  # of each list in `Execution.wait_state`


class Kind(StrEnum):
    """Kind of an event, with the class of its data in `event_data`. The values are stored."""

    # Inputs.
    STARTED = "started"  # Started
    ACTIVITY_ENDED = "activity_ended"  # RequestEnded
    CHILD_ENDED = "child_ended"  # RequestEnded
    TIMER_FIRED = "timer_fired"  # only `seq`
    SIGNAL = "signal"  # Message
    UPDATE = "update"  # Message
    CANCEL = "cancel"  # only `reason`
    RESET = "reset"  # Reset
    REPAIR = "repair"  # only in the inbox: Repair, which a worker turns into a reset
    QUERY = "query"  # only in the inbox: Message

    # Decisions.
    ACTIVITY_WANTED = "activity_wanted"  # Request
    CHILD_WANTED = "child_wanted"  # Request
    TIMER_WANTED = "timer_wanted"  # TimerWanted
    DROPPED = "dropped"  # Dropped
    NOTED = "noted"  # Noted
    LABELLED = "labelled"  # Labelled
    PATCHED = "patched"  # Patched
    REFUSED = "refused"  # Answered
    UPDATED = "updated"  # Answered
    CONTINUED = "continued"  # Continued
    SUCCEEDED = "succeeded"  # Ending
    FAILED = "failed"  # Ending
    CANCELLED = "cancelled"  # Ending


INPUTS = frozenset(
    {
        Kind.STARTED,
        Kind.ACTIVITY_ENDED,
        Kind.CHILD_ENDED,
        Kind.TIMER_FIRED,
        Kind.SIGNAL,
        Kind.UPDATE,
        Kind.CANCEL,
        Kind.RESET,
    }
)
ENDINGS = frozenset({Kind.SUCCEEDED, Kind.FAILED, Kind.CANCELLED})
REQUESTS = frozenset({Kind.ACTIVITY_WANTED, Kind.CHILD_WANTED})
ENDS_OF_REQUESTS = {Kind.ACTIVITY_WANTED: Kind.ACTIVITY_ENDED, Kind.CHILD_WANTED: Kind.CHILD_ENDED}
MESSAGES = frozenset({Kind.SIGNAL, Kind.UPDATE})
NUMBERED = REQUESTS | {Kind.TIMER_WANTED, Kind.NOTED}


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Entry of a history. `at` is the workflow's time while it processes an input."""

    kind: Kind
    at: datetime
    data: EventData = field(default_factory=EventData)
    item: str = ""  # key of an input in the inbox
    # Of a message or a repair in the inbox: the number of the input that would have ended the workflow too early.
    precedes: int = field(default=0, compare=False)
    arguments: dict[str, Any] | None = field(default=None, compare=False, repr=False)  # that are not recorded
    _size: int = field(default=0, init=False, compare=False, repr=False)
    # Of the values in `data` or `arguments`. `replace` drops it, because it may change them.
    payload: Payload | None = field(default=None, init=False, compare=False, repr=False)

    def attach(self, payload: Payload | None) -> Event:
        """Set the payload, and return the event."""
        object.__setattr__(self, "payload", payload)
        return self

    def without_payload(self) -> Event:
        """Return the event for a holder that outlives its workflow task. It shares its data."""
        return self if self.payload is None else replace(self)

    @property
    def size(self) -> int:
        """Bytes of the data as JSON, measured once."""
        if not self._size:
            object.__setattr__(self, "_size", json_size(self.data, self.payload))
        return self._size

    def with_arguments(self) -> Event:
        """Return the request in the form that is executed: with its arguments, recorded or not."""
        return self if self.arguments is None else replace(self, data=from_json(self.data | self.arguments))

    @property
    def seq(self) -> int:
        """Number of the activity, child or timer, in the order of requests; 0 for other events."""
        return int(self.data.get("seq", 0))

    def __str__(self) -> str:
        """Return the kind with the name or number, for errors."""
        name = self.data.get("name") or (self.seq or "")
        return f"{self.kind} {name}".strip()


def without[Fields: Mapping[str, Any]](data: Fields, *names: str) -> Fields:
    """Return a copy without these fields."""
    return cast(Fields, {name: value for name, value in data.items() if name not in names})


def gives_up(event: Event) -> bool:
    """Return whether an event drops an activity or a child whose end the workflow will not receive."""
    return event.kind is Kind.DROPPED and not (event.data.get("unlessStarted") or event.data.get("waits"))


def deadline_in(chapter: Iterable[Event]) -> str | None:
    """Return the deadline that the first event of a chapter or its last reset has set."""
    kinds = (Kind.STARTED, Kind.CONTINUED, Kind.RESET)
    deadlines = [event.data.get("deadline") for event in chapter if event.kind in kinds]
    return deadlines[-1] if deadlines else None


def json_size(value: Any, payload: Payload | None = None) -> int:
    """Return the number of bytes of a JSON value. A document may have a payload with the texts of its fields."""
    if payload is not None and (names := payload.texts.keys() & value.keys()):
        # Each text takes the place of one digit.
        return json_size(value | dict.fromkeys(names, 0)) + sum(
            len(payload.texts[name]) - 1 for name in names
        )
    try:
        return len(msgspec.json.encode(value))
    except TypeError, UnicodeEncodeError:  # a subclass of str, or a surrogate
        return len(json.dumps(value))
