"""Verdict on the service level of one scheduled time, from its account. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from tocsin.model.account import Account, WaitCause, Window
from tocsin.model.status import RunStatus

# Any other verdict is the cause of a breach.
KEPT = "kept"
EXCUSED = "excused"
MISSED = "missed"
LATE_NODE = "late_node"
_CAUSES = {
    WaitCause.NODE: LATE_NODE,
    WaitCause.CREATION: LATE_NODE,
    WaitCause.WORKER: "late_worker",
    WaitCause.TEAM_LIMIT: "limit",
}


def in_maintenance(maintenance: Sequence[Window], start: datetime, end: datetime) -> bool:
    """Return whether maintenance was on at any time of this span."""
    return any(window.overlap(start, end) for window in maintenance)


def verdict_of(account: Account, level: str, deadline: datetime, maintenance: Sequence[Window]) -> str:
    """Return KEPT, EXCUSED or the cause of the breach. Events after the deadline do not count."""
    reached_at = account.started_at if level == "start" else account.succeeded_at
    if reached_at is not None and reached_at <= deadline:
        return KEPT
    if any(in_maintenance(maintenance, *span) for span in _needed_node(account, deadline)):
        return EXCUSED
    if any(wait.cause is WaitCause.PAUSE and wait.start < deadline for wait in account.executions[0].waits):
        return EXCUSED
    begun = [execution for execution in account.executions if execution.due_at <= deadline]
    if not begun:
        return MISSED
    execution = begun[-1]
    if execution.finished_at is None or execution.finished_at > deadline:
        if execution.started_at is not None and execution.started_at <= deadline:
            is_between_attempts = execution.status in (RunStatus.SCHEDULED, RunStatus.QUEUED)
            return "retrying" if is_between_attempts else "running"
        for wait in execution.waits:
            if wait.start <= deadline <= wait.end:
                return _CAUSES.get(wait.cause, str(wait.cause))
    return execution.reason or execution.status


def _needed_node(account: Account, deadline: datetime) -> Iterator[tuple[datetime, datetime]]:
    """Yield the spans until a node last sent the run. Maintenance does not hold back what the workers have."""
    for execution in account.executions:
        is_sent = execution.status not in (RunStatus.SCHEDULED, RunStatus.WAITING)
        until = (execution.sent_at or execution.finished_at) if is_sent else None
        yield execution.due_at, min(until or deadline, deadline)
