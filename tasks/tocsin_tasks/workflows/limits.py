"""Timeout and retries of a whole workflow, as set by its start.

The deadline is stored in the first event of the history. A failed workflow that will be retried sleeps until
`retryAt` of its last event; then a new chapter begins with the same arguments.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from tocsin import clock
from tocsin.model.workflow_limits import has_attempts, has_timeout
from tocsin.store.attempts.records import Claimed
from tocsin.store.workflows.workflow_tasks import HistoryPage, WorkflowTask
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.engine.next_attempt import first_event, retry_time
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Event, Kind

LEFT_OVER = frozenset({Kind.ACTIVITY_ENDED, Kind.CHILD_ENDED})  # inputs that may belong to the failed attempt


def deadline(claimed: Claimed, begin: datetime) -> EventData:
    """Return the workflow's deadline as data of its first event; empty without a timeout."""
    if not has_timeout(claimed.task["workflow"]):
        return {}
    return {"deadline": (begin + timedelta(seconds=claimed.timeout)).isoformat()}


def with_deadline(reset: EventData, previous: datetime | str | None, claimed: Claimed) -> EventData:
    """Return the data of a reset with the workflow's deadline. If that has passed, the timeout begins again."""
    if previous is None:
        return reset
    at = datetime.fromisoformat(previous) if isinstance(previous, str) else previous
    now = clock.now()
    return reset | {"deadline": at.isoformat()} if at > now else reset | deadline(claimed, now)


def with_retry(workflow_task: WorkflowTask, claimed: Claimed, workflow: Execution) -> WorkflowTask:
    """Return the workflow task, with the time of the next attempt if the workflow has failed and will be retried."""
    end = workflow_task.end
    is_cancelled = any(event.kind is Kind.CANCEL for event in workflow_task.unread)
    if end is None or is_cancelled or not has_attempts(claimed.task["workflow"]):
        return workflow_task
    policy = claimed.policy
    at = retry_time(end, workflow, policy, now=clock.now(), elapsed=claimed.elapsed, chance=random.random())
    if at is None:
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


def begin_again(history: Sequence[Event], claimed: Claimed) -> Event:
    """Return the first event of a new chapter with the same arguments, and the signal of the start."""
    now = clock.now()
    return first_event(history, str(claimed.lease.key), now, deadline(claimed, now))
