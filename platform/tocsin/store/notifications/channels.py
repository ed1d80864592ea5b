"""Channels and the runs that deliver their messages, in the shard of the channel."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.ids import RunKey, partition_of_name
from tocsin.model.tasks.notice_task import Quiet
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.transitions import creation

# Index: jobs_name.
_CHANNEL = """
SELECT job_id, paused, definition #> '{task,notice,quiet}' AS quiet,
       definition #>> '{task,notice,webhook}' IS NOT NULL AS is_webhook
FROM jobs WHERE partition_id = %s AND namespace = %s AND name = %s AND deleted_at IS NULL AND task_kind = 'notice'
"""
_OF_RUN = "partition_id = %s AND job_id = %s AND scheduled_at = %s AND ON_DAYS(scheduled_at)"
# Index: runs_pkey.
_DELIVERY = f"SELECT status, finished_at FROM runs WHERE {_OF_RUN}"
# Index: runs_pkey.
_LATER_TEST = """
SELECT scheduled_at FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at > %s AND ON_DAYS(scheduled_at)
  AND status = 'succeeded' AND is_notification IS NULL LIMIT 1
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Channel:
    """Current state of a notification channel."""

    partition: int
    job_id: UUID
    paused: bool
    quiet: dict[str, Any] | None
    is_webhook: bool

    def takes_messages(self, now: datetime) -> bool:
        """Return whether the channel is neither paused nor in its quiet period."""
        return not self.paused and (self.quiet is None or not Quiet.model_validate(self.quiet).covers(now))


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """State of the run that delivers a message."""

    status: str
    finished_at: datetime | None
    is_channel_fixed: bool  # this run has not succeeded, but a later test message has


def get(conn: Connection, namespace: str, name: str) -> Channel | None:
    """Return a channel; None if no job of this name is one."""
    partition = partition_of_name(namespace, name)
    rows = named_rows(conn, _CHANNEL, (partition, namespace, name))
    return Channel(partition=partition, **rows[0]._asdict()) if rows else None


def start_run(conn: Connection, channel: Channel, at: datetime) -> None:
    """Start the channel's run for this time, unless it exists."""
    conn.execute(
        creation.START_NOTIFICATION, {"partition": channel.partition, "job": channel.job_id, "at": at}
    )
    conn.execute("SELECT pg_notify('tocsin', %s)", (str(channel.partition),))


def delivery(conn: Connection, channel: Channel, at: datetime) -> Delivery | None:
    """Return the state of a channel's run; None if there is no such run."""
    row = conn.execute(Days.of([at]).bind(_DELIVERY), (channel.partition, channel.job_id, at)).fetchone()
    if row is None:
        return None
    status, finished_at = row
    arguments = channel.partition, channel.job_id, finished_at
    tests = scan(conn, lambda days: conn.execute(days.bind(_LATER_TEST), arguments), low=finished_at)
    is_fixed = finished_at is not None and status != "succeeded" and any(tests)
    return Delivery(status=status, finished_at=finished_at, is_channel_fixed=is_fixed)


def is_notification(conn: Connection, key: RunKey) -> bool:
    """Return whether a node has started this run for a notice."""
    statement = Days.of_keys([key]).bind(f"SELECT is_notification FROM runs WHERE {_OF_RUN}")
    return conn.execute(statement, (key.partition, key.job_id, key.scheduled_at)).fetchone() == (True,)
