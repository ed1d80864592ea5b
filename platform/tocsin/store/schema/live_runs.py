"""The view `live_runs`, which has every run that has not ended, and reads only the newest day partitions.

From the *horizon* on, the view reads `runs`. Live runs before it are read from their copies in `old_live_runs`, which
triggers of the database keep current. So the usual run, which ends within a day, is written only once, and processes
of any release keep the copies right.

The horizon is a function that returns a constant, because only a constant lets the planner omit partitions.
Maintenance moves it in three steps, none of which blocks a statement:

1. `copy_horizon()` is moved: from then on, the triggers also cover the days in between.
2. When the transactions that may not have seen this have ended, the live runs of these days are copied.
3. `live_horizon()` is moved: the view reads the copies.

A horizon that is not moved, or a plan that has the former one, costs time and changes no result.

Logical replication carries the copies, but not the functions. Its target can have copies from `copy_horizon()` on,
which no trigger keeps current. The view does not read these copies, and step 1 deletes them.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from threading import Event
from typing import Any
from uuid import UUID

import psycopg
from psycopg import Connection

from tocsin.ids import partition_of
from tocsin.store.schema import days
from tocsin.store.schema.kept_runs import IS_LIVE_SQL
from tocsin.store.schema.lock_timeouts import locking_transaction
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import NO_JIT, transaction
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.session import settings_sql

# Index: old_live_runs_queued, old_live_runs_leased, old_live_runs_limited, old_live_runs_times and
# old_live_runs_workflows serve the readers of the view.
# The columns of `runs` that the view has. `own` lacks later changes, which concern only the task's arguments.
COLUMNS = (
    "partition_id", "job_id", "scheduled_at", "status", "origin", "attempt", "job_version", "tier", "task_kind",
    "limited", "created_at", "fired_at", "started_at", "attempt_started_at", "finished_at", "lease_token",
    "lease_expires_at", "reason", "error", "suspension", "past_attempts", "poll_url", "rerun_of", "stands_for",
    "account", "own", "labels", "release", "is_pinned", "republished_at",
)  # fmt: skip
# Each status has a partial index, which a list of statuses would not match.
QUEUED_OR_RUNNING = """(
    SELECT * FROM live_runs WHERE status = 'queued' UNION ALL SELECT * FROM live_runs WHERE status = 'running'
)"""
# First column of the index runs_workflows: `live`, `failed` or `cancelled` for workflows, `troubled` for a workflow
# or activity that may be stuck (`store/run_sql/stuck.py`). One index for all, because each one slows every write.
WORKFLOW_STATE_SQL = "workflow_state(task_kind, status, reason, attempt, own)"
_BATCH = 1000  # runs that are copied in one transaction
_TRIES = 100
_PAUSE = 0.05  # seconds between two tries

_HORIZONS = "SELECT nullif(copy_horizon(), '-infinity'), nullif(live_horizon(), '-infinity')"
# This mode conflicts only with itself, and a new lock makes the session read changed functions.
_LOCK = "LOCK TABLE old_live_runs IN SHARE UPDATE EXCLUSIVE MODE"
_LOCK_WAIT = "5s"
_SET_HORIZON = """
CREATE OR REPLACE FUNCTION {function}() RETURNS timestamptz LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE
AS $$ BEGIN RETURN '{day} UTC'; END $$
"""
# Index: old_live_runs_times.
_DELETE_UNMAINTAINED = "DELETE FROM old_live_runs WHERE scheduled_at >= copy_horizon()"
_WRITERS = """
SELECT DISTINCT virtualtransaction FROM pg_locks
WHERE mode = 'RowExclusiveLock' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND relation IN (
      SELECT 'runs'::regclass UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = 'runs'::regclass)
"""
# Index: runs_pending, runs_queued, runs_leased, old_live_runs_pkey. Cost: the live runs of the day.
_UNCOPIED = f"""
SELECT ctid FROM {{table}} r WHERE {IS_LIVE_SQL} AND NOT EXISTS (
    SELECT FROM old_live_runs c
    WHERE (c.partition_id, c.job_id, c.scheduled_at) = (r.partition_id, r.job_id, r.scheduled_at) OFFSET 0)
"""
# Otherwise a small `old_live_runs` is read whole for each run.
_BY_INDEX = settings_sql({"enable_seqscan": "off", **NO_JIT}, local=True)
# The lock makes a writer wait for the copy, which its trigger then changes.
_COPY = f"""
INSERT INTO old_live_runs ({", ".join(COLUMNS)})
SELECT {", ".join(COLUMNS)} FROM {{table}} WHERE ctid = ANY(%s::tid[]) AND finished_at IS NULL FOR SHARE SKIP LOCKED
ON CONFLICT DO NOTHING
"""
# Index: old_live_runs_pkey. Cost: the old live runs of these jobs.
_DAYS_OF_JOBS = """
SELECT nullif(live_horizon(), '-infinity'), ARRAY(
    SELECT DISTINCT date_trunc('day', c.scheduled_at, 'UTC')
    FROM unnest(%s::int2[], %s::uuid[]) AS k (partition_id, job_id) JOIN old_live_runs c USING (partition_id, job_id)
    WHERE NOT %s OR c.started_at IS NULL OR c.reason = 'job_paused')
"""


def days_of_jobs(conn: Connection[Any], job_ids: Sequence[UUID], *, only_unbegun: bool = False) -> Days:
    """Return days that contain the live runs of these jobs, for statements that lock or change them.

    Weakness: they are not limited to MAX_DAYS, so the locks grow with the days on which these runs began.
    """
    jobs = (array([*map(partition_of, job_ids)]), array(job_ids))
    ((horizon, old_days),) = conn.execute(_DAYS_OF_JOBS, (*jobs, only_unbegun)).fetchall()
    return Days.between(horizon, None).union(Days.of(old_days))


def move_horizon(conn: Connection[Any], day: date) -> None:
    """Move the horizon forward to the start of this day. The connection must be in autocommit mode.

    Raises LockNotAvailable if a transaction stays open for seconds; the next call continues.
    """
    ((_, horizon),) = conn.execute(_HORIZONS).fetchall()
    if horizon is not None and days.day_of(horizon) >= day:
        return
    _set(conn, "copy_horizon", day)
    _wait_for_writers(conn)
    for old_day in sorted(days.of_runs(conn)):
        if old_day < day and (horizon is None or old_day >= days.day_of(horizon)):
            _copy(conn, days.name_of("runs", old_day))
    _set(conn, "live_horizon", day)


def maintain(conn: Connection[Any]) -> None:
    """Move the horizon to the start of yesterday, after which few runs are still live."""
    move_horizon(conn, days.today(conn) - timedelta(days=1))


def _set(conn: Connection[Any], function: str, day: date) -> None:
    with locking_transaction(conn, "old_live_runs", _LOCK_WAIT):
        conn.execute(_LOCK)
        is_earlier = f"SELECT {function}() < %s"
        start = datetime.combine(day, time(), UTC)
        if conn.execute(is_earlier.encode(), (start,), prepare=False).fetchall() == [(True,)]:
            conn.execute(_DELETE_UNMAINTAINED, prepare=False)
            conn.execute(_SET_HORIZON.format(function=function, day=day).encode())


def _wait_for_writers(conn: Connection[Any]) -> None:
    """Wait for the end of the transactions that are writing runs. A lock would make later ones wait too."""
    writers = set(conn.execute(_WRITERS))
    for _ in range(_TRIES):
        if not writers:
            return
        Event().wait(_PAUSE)
        writers &= set(conn.execute(_WRITERS))
    raise psycopg.errors.LockNotAvailable("a transaction that writes runs has been open for seconds")


def _copy(conn: Connection[Any], table: str) -> None:
    for attempt in range(_TRIES):
        with transaction(conn):
            conn.execute(_BY_INDEX.encode(), prepare=False)
            rows = [ctid for (ctid,) in conn.execute(_UNCOPIED.format(table=table).encode(), prepare=False)]
        if not rows:
            return
        if attempt:
            Event().wait(_PAUSE)
        for first in range(0, len(rows), _BATCH):
            conn.execute(_COPY.format(table=table).encode(), (rows[first : first + _BATCH],), prepare=False)
    raise psycopg.errors.LockNotAvailable(f"a live run in {table} has been locked for seconds")
