"""Timeout and retries of a whole workflow, as set in its job.

The deadline is stored in the first event of the history. A failed workflow that will be retried sleeps until
`retryAt` of its last event; then a new chapter begins with the same arguments.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from msgspec.structs import replace

from tocsin import clock
from tocsin.model.policy import Failure, decide_retry
from tocsin.model.status import Reason
from tocsin.model.workflow_limits import has_attempts, has_timeout
from tocsin.store.attempts.records import Claimed
from tocsin.store.workflows.workflow_tasks import HistoryPage, WorkflowTask
from tocsin.workflows.execution import PYTHON, Execution
from tocsin.workflows.history import Event, Kind, deadline_in
from tocsin.workflows.identity import hash_of
from tocsin.workflows.rules import CURRENT_RULES
from tocsin_tasks.execution.outcome import read_policy

LEFT_OVER = frozenset({Kind.ACTIVITY_ENDED, Kind.CHILD_ENDED})  # inputs that may belong to the failed attempt
_SAME_IN_EACH_ATTEMPT = ("name", "args", "kwargs", "workflowId", "context", "seed")
TOO_LATE = "TimeoutError: the workflow has not ended within the timeout"


def deadline(claimed: Claimed, begin: datetime) -> dict[str, Any]:
    """Return the workflow's deadline as data of its first event; empty without a timeout."""
    if not has_timeout(claimed.task["workflow"]):
        return {}
    return {"deadline": (begin + timedelta(seconds=claimed.timeout)).isoformat()}


def with_deadline(reset: dict[str, Any], previous: datetime | str | None, claimed: Claimed) -> dict[str, Any]:
    """Return the data of a reset with the workflow's deadline. If that has passed, the timeout begins again."""
    if previous is None:
        return reset
    at, now = datetime.fromisoformat(previous) if isinstance(previous, str) else previous, clock.now()
    return reset | ({"deadline": at.isoformat()} if at > now else deadline(claimed, now))


def with_retry(workflow_task: WorkflowTask, claimed: Claimed, workflow: Execution) -> WorkflowTask:
    """Return the workflow task, with the time of the next attempt if the workflow has failed and will be retried."""
    end = workflow_task.end
    if end is None or end.kind is not Kind.FAILED or end.data.keys() & {"cut", "permanent"}:
        return workflow_task
    is_cancelled = workflow.is_cancelled or any(event.kind is Kind.CANCEL for event in workflow_task.unread)
    if is_cancelled or not has_attempts(claimed.task["workflow"]):
        return workflow_task
    failure = Failure(reason=Reason.RAISED)
    retry = decide_retry(read_policy(claimed), workflow.attempt, failure, random.random(), claimed.elapsed)
    if retry is None:
        return workflow_task
    at = clock.now() + retry.delay
    if workflow.deadline is not None and at >= workflow.deadline:
        return workflow_task
    failed = Event(kind=end.kind, at=end.at, data={**end.data, "retryAt": at.isoformat()})
    dropped = tuple(event.seq for event in workflow.pending)
    return replace(
        workflow_task,
        events=(*workflow_task.events[:-1], failed),
        wake_at=at,
        dropped=dropped,
        error=end.data["error"],
    )


def _next_attempt(history: Sequence[Event]) -> dict[str, Any]:
    """Return attempt number and deadline for the first event of the next attempt; empty after a manual retry."""
    first = history[0].data
    if "retryAt" not in history[-1].data:
        return {}
    at = deadline_in(history)
    return {"attempt": first.get("attempt", 1) + 1} | ({"deadline": at} if at else {})


def until_retry(page: HistoryPage) -> WorkflowTask | None:
    """Return a workflow task that lets a failed workflow sleep until its next attempt; None if that is due now.

    A message to the workflow ends the backoff early.
    """
    last = page.history[-1]
    at = datetime.fromisoformat(last.data["retryAt"]) if "retryAt" in last.data else None
    if at is None or at <= clock.now() or any(event.kind not in LEFT_OVER for event in page.inbox):
        return None
    return WorkflowTask(
        history=page.first + len(page.history) - 1,
        events=(),
        unread=tuple(page.inbox),
        wake_at=at,
        previous_wake_at=at,
        error=last.data["error"],
    )


def earlier_cancellations(history: Sequence[Event]) -> list[Event]:
    """Return the cancellations of a failed attempt for which a release up to 0.3.0 has planned another one."""
    return [event for event in history if event.kind is Kind.CANCEL and "retryAt" in history[-1].data]


def begin_again(history: Sequence[Event], claimed: Claimed) -> Event:
    """Return the first event of a new chapter with the same arguments, and the signal of the start."""
    first, now = history[0].data, clock.now()
    of_start = [signal for signal in first.get("signals", ()) if signal.get("withStart")]
    return Event(
        kind=Kind.CONTINUED,
        at=now,
        data={
            **(_next_attempt(history) or deadline(claimed, now)),
            **{name: first[name] for name in _SAME_IN_EACH_ATTEMPT if name in first},
            "signals": [*of_start, *history[-1].data.get("signals", ())],
            "run": str(claimed.lease.key),
            "chapter": first.get("chapter", 1) + 1,
            "after": max(first.get("after", 0), *(event.seq for event in history)),
            "origin": hash_of(first.get("origin", str(claimed.lease.key)), first.get("chapter", 1)),
            "rules": CURRENT_RULES.number,
            "python": PYTHON,
        },
    )
