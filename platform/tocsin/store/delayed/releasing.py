"""Claim due tasks, and record what the broker did with their messages.

A claim is committed before the message is published, so a task that can still be cancelled was never sent.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from tocsin.model.delayed_task import DelayedStatus
from tocsin.store.delayed import sql
from tocsin.store.shards.connections import Connection, session_settings

LEASE = timedelta(seconds=15)  # after which a task without a recorded outcome is sent again


class DueTask(NamedTuple):
    """Claimed task, in the order of `sql.CLAIM`."""

    partition: int
    task_id: str
    sequence: int
    status: str
    due_at: datetime
    expires_at: datetime | None
    claimed_at: datetime
    message: bytes
    previous_status: str

    def delivery(self, error: str | None, *, is_final: bool) -> Delivery:
        """Return the outcome after the broker's confirmation, or its refusal with an `error`."""
        status = self.status
        if error is None:
            status = DelayedStatus.SENT if status == DelayedStatus.SENDING else status
        elif is_final:  # a cancelled or expired task ends even if its queue is gone
            status = (
                DelayedStatus.FAILED if status in (DelayedStatus.SENDING, DelayedStatus.RETURNED) else status
            )
        # The task can be cancelled again, unless an earlier claim may have sent it.
        elif status == DelayedStatus.SENDING:
            status = self.previous_status
        return Delivery(self.partition, self.task_id, self.sequence, str(status), error, is_final)


class Delivery(NamedTuple):
    """Outcome of publishing a task, in the order of `sql.RECORD`."""

    partition: int
    task_id: str
    sequence: int
    status: str
    error: str | None  # None: the broker has confirmed the message
    is_final: bool


def seconds_until_next(conn: Connection, other_teams: Sequence[str] = ()) -> float | None:
    """Return the seconds until the next message is due, negative if it is overdue; None without any."""
    with session_settings(conn):
        row = conn.execute(sql.NEXT_RELEASE, {"other_teams": list(other_teams)}).fetchone()
    return row[0] if row else None


def claim(conn: Connection, limit: int, max_bytes: int, other_teams: Sequence[str] = ()) -> list[DueTask]:
    """Lease the tasks that have been due the longest, and return them in the order of their times."""
    with session_settings(conn):
        arguments = {"limit": limit, "bytes": max_bytes, "lease": LEASE, "other_teams": list(other_teams)}
        rows = conn.execute(sql.CLAIM, arguments, binary=True).fetchall()
    return sorted((DueTask(*row) for row in rows), key=lambda task: task.due_at)


def record(conn: Connection, deliveries: Sequence[Delivery]) -> None:
    """Store the outcomes. A task that was sent loses its message."""
    with session_settings(conn):
        conn.execute(sql.RECORD, [list(column) for column in zip(*deliveries, strict=True)])
