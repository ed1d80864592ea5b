"""Retries of a whole workflow: when its next attempt is due, and the event that begins it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from tocsin.model.job import RetryPolicy
from tocsin.model.policy import Failure, decide_retry
from tocsin.model.status import Reason
from tocsin.workflows.engine.execution import PYTHON, Execution
from tocsin.workflows.engine.identity import hash_of
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import Event, Kind, deadline_in
from tocsin.workflows.history.rules import CURRENT_RULES

TOO_LATE = "TimeoutError: the workflow has not ended within the timeout"
_CALL = ("name", "args", "kwargs", "context")
_SAME_IN_EACH_ATTEMPT = (*_CALL, "workflowId", "seed")


def retry_time(
    end: Event, workflow: Execution, policy: RetryPolicy, *, now: datetime, elapsed: float, chance: float
) -> datetime | None:
    """Return when the attempt after this end begins; None if there is none. `chance` chooses the jitter."""
    if end.kind is not Kind.FAILED or end.data.keys() & {"cut", "permanent"} or workflow.is_cancelled:
        return None
    retry = decide_retry(policy, workflow.attempt, Failure(reason=Reason.RAISED), chance, elapsed)
    if retry is None or (workflow.deadline is not None and now + retry.delay >= workflow.deadline):
        return None
    return now + retry.delay


def first_event(
    history: Sequence[Event], run_id: str, now: datetime, new_deadline: Mapping[str, Any]
) -> Event:
    """Return the first event of a new chapter with the same arguments, and the signal of the start.

    `history` is the chapter that has failed. After a manual retry, the attempts and the timeout begin again.
    """
    first = history[0].data
    limits = new_deadline
    if "retryAt" in history[-1].data:
        at = deadline_in(history)
        limits = {"attempt": first.get("attempt", 1) + 1} | ({"deadline": at} if at else {})
    of_start = [signal for signal in first.get("signals", ()) if signal.get("withStart")]
    return Event(
        kind=Kind.CONTINUED,
        at=now,
        data=from_json(
            {
                **limits,
                **{name: value for name, value in first.items() if name in _SAME_IN_EACH_ATTEMPT},
                "signals": [*of_start, *history[-1].data.get("signals", ())],
                "run": run_id,
                "chapter": first.get("chapter", 1) + 1,
                "after": max(first.get("after", 0), *(event.seq for event in history)),
                "origin": hash_of(first.get("origin", run_id), first.get("chapter", 1)),
                "rules": CURRENT_RULES.number,
                "python": PYTHON,
            }
        ),
    )


def with_call_of(started: Event, first: Event) -> Event:
    """Return the first event of a chapter with the function, the arguments and the context of a start."""
    call = {name: value for name, value in started.data.items() if name in _CALL}
    other_fields = {name: value for name, value in first.data.items() if name not in _CALL}
    return replace(first, data=from_json(call | other_fields))
