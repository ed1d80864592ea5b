"""Data of the events of each kind, as it is stored. Every key may be missing in histories of earlier releases."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypedDict, cast

Json = dict[str, Any]


class Arguments(TypedDict, total=False):
    """Call of a function."""

    name: str
    args: list[Any]
    kwargs: Json


class Input(TypedDict, total=False):
    """Keys of any input."""

    jumps: list[Json]  # in a repair; see `Decisions._jump`
    long: bool  # its chapter has WARN_BYTES
    uuids: dict[str, str]  # at the start of a repair; see `alignment`
    drawn: list[str]  # random numbers that the code has drawn after it
    redraw: Json  # in a repair, the arguments of `RandomNumbers.redraw`; see `alignment`


class Decision(TypedDict, total=False):
    """Keys of any decision."""

    seq: int  # number of a request, a timer or a side effect
    cleanup: str  # the block that was handling an exception
    volatile: bool  # the code had read its clock or random numbers
    more: bool  # further decisions of its step are stored later


class Unreceived(TypedDict, total=False):
    """Messages that the code of a chapter could not receive, or receives at its start."""

    signals: list[EventData]
    updates: list[EventData]


class Started(Arguments, Input, Unreceived, total=False):
    """Start of a workflow."""

    workflowId: str
    context: dict[str, str]
    seed: str
    origin: str  # see `identity`
    rules: int
    python: str
    deadline: str | None
    cancelled: str  # reason of a cancellation before the start
    begun: bool  # by a worker that has died


class Continued(Started, Decision, total=False):
    """Last decision of a chapter, and first input of the next one."""

    chapter: int
    after: int  # the last `seq` before it
    run: str
    cancel: str
    attempt: int


class Outcome(TypedDict, total=False):
    """Result or error of a function."""

    result: Any
    error: str
    reason: str
    details: Any
    type: str  # of the exception behind an ActivityError


class RequestEnded(Outcome, Input, total=False):
    """End of an activity or a child."""

    seq: int
    repeatable: bool  # a repair may retry it
    order: list[int]  # of a reused outcome: the microseconds and the step of its original end


class Message(Arguments, Input, total=False):
    """Signal, update or query."""

    id: str  # of an update or a query
    withStart: bool
    refusal: str  # why it cannot be read
    joined: bool  # the next message is received with it
    known: bool  # the code had this name
    unhandled: bool  # the code had no function for it yet
    again: bool  # it repeats a signal that an earlier release could not handle


# Continuation as another run; see `Execution._reset`. `from` and `to` are the IDs of the two runs.
Reset = TypedDict(
    "Reset",
    {
        "from": str,
        "to": str,
        "event": int,
        "deadline": str | None,
        "calls": list[Json],
        "timers": Json,
        "repeat": list[int],
        "open": bool,
        "seed": str,  # of the random numbers after a reset to an event
        "ownSeeds": bool,  # see `alignment`
    },
    total=False,
)


class Request(Arguments, Decision, total=False):
    """Request of an activity or a child."""

    task: Json  # of another kind
    options: Json
    reused: bool  # it repeats a call from before a reset
    withheld: str  # why a repair does not execute it; see `repetitions`
    aliases: dict[
        str, str
    ]  # times and UUIDs with which it is executed in place of the code's; see `readings`
    # Its key; see `identity`.
    runId: str
    firstRun: str
    variants: list[str]
    origin: str
    # Instead of the arguments; see `Decisions.unrecorded_activity`.
    recordArgs: bool
    digest: str
    afterError: bool
    child: int  # `seq` of the child that it waits for or signals
    # Of a child.
    id: str
    awaited: bool
    onParentEnd: str
    pool: str
    concurrency: Json


class TimerWanted(Decision, total=False):
    """Request of a timer."""

    fireAt: str


class Dropped(Decision, total=False):
    """Activity or child that is no longer needed."""

    unlessStarted: bool
    waits: str  # `activity` or `child`, if the code waits for its end


class Noted(Decision, total=False):
    """Outcome of a side effect, or refusal of a value, whose text is the `value`."""

    value: Any
    error: str
    of: str  # the function whose arguments the value is
    check: int  # number of the check in its step that has refused the value
    type: str  # of the exception for a refusal


class Labelled(Decision, total=False):
    """Labels of the run that change; null removes one."""

    labels: dict[str, str | None]


class Patched(Decision, total=False):
    """Change of the code that this workflow has."""

    name: str
    required: bool  # until it is deprecated


class Answered(Outcome, Decision, total=False):
    """Outcome of an update, or refusal of a signal with invalid arguments."""

    id: str
    name: str
    digest: str  # of a signal's arguments
    traceback: Any
    refused: bool  # it was not executed
    unknown: bool
    late: bool  # after the main function


class Ending(Outcome, Decision, Unreceived, total=False):
    """End of a workflow, or of one of its attempts."""

    traceback: Any
    permanent: bool
    causes: list[Any]
    handling: list[Any]
    retryAt: str
    cut: bool  # the worker has ended the workflow
    calls: list[Json]


class Repair(TypedDict, total=False):
    """Script of a repair; `repair.Script` reads its further keys."""

    steps: list[Json]
    isWholeChapter: bool


class EventData(
    Continued,
    RequestEnded,
    Message,
    Reset,
    Request,
    TimerWanted,
    Dropped,
    Noted,
    Labelled,
    Patched,
    Answered,
    Ending,
    Repair,
):
    """Data of an event of any kind. A key has the same type in all kinds."""


def from_json(document: Mapping[str, Any]) -> EventData:
    """Return stored or assembled JSON as the data of an event, without a check."""
    return cast(EventData, document)
