"""Work that tocsin would begin by itself: a pause holds it until the resume, and a deletion cancels it.

This work is the runs of the schedule and of backfills that have not begun, and the further times of backfills.

The caller has locked the jobs. The lock on a run decides its race with a claim, so no such run begins after the
commit. Runs that wait for upstream jobs are held when that wait ends (`store/dependencies`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from psycopg.rows import namedtuple_row
from sqlalchemy import Connection

from tocsin.ids import RunKey, partition_of
from tocsin.model.backfill import JOB_PAUSED
from tocsin.model.status import Reason, RunStatus
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.runs.cancellation import count_ended
from tocsin.store.runs.manual import key_of
from tocsin.store.schema.live_runs import days_of_jobs
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.transactions import driver
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions.edits import (
    CANCEL_UNBEGUN,
    HOLD,
    IS_STOPPED,
    LIVE_TIMES,
    RESUME,
    SAME_RUN,
    STOPPED_JOBS,
)

MAX_NAMED_RUNS = 5

_KEYS = """unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
    AS r (partition_id, job_id, scheduled_at)"""
# Index: triggers_job, gate_queue_pkey. A node that has locked one of these rows deletes it without effect.
_WITHDRAW = f"""
WITH places AS (
    DELETE FROM gate_queue WHERE ctid = ANY(ARRAY(
        SELECT x.ctid FROM {_KEYS} JOIN gate_queue x ON {SAME_RUN} FOR UPDATE OF x SKIP LOCKED))
)
DELETE FROM triggers WHERE ctid = ANY(ARRAY(
    SELECT x.ctid FROM {_KEYS} JOIN triggers x ON {SAME_RUN} AND x.kind = 'run' FOR UPDATE OF x SKIP LOCKED))
"""
_PARK = f"""
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)
SELECT partition_id, {HELD_UNTIL_SQL}, job_id, scheduled_at, 'run', version
FROM {_KEYS} JOIN jobs USING (partition_id, job_id)
"""
_OF_JOBS = """(partition_id, job_id) IN (SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]))
  AND ended_at IS NULL"""
_IS_HELD_BACKFILL = f"state = 'paused' AND reason = '{JOB_PAUSED}'"
# Index: backfills_open, for these three statements.
_PAUSE_BACKFILLS = f"""
UPDATE backfills SET state = 'paused', reason = '{JOB_PAUSED}' WHERE {_OF_JOBS} AND state = 'running'
"""
_RESUME_BACKFILLS = (
    f"UPDATE backfills SET state = 'running', reason = NULL WHERE {_OF_JOBS} AND {_IS_HELD_BACKFILL}"
)
_HELD_BACKFILLS = f"SELECT backfill_id FROM backfills WHERE {_OF_JOBS} AND {_IS_HELD_BACKFILL} ORDER BY 1"
_IS_HELD = f"({IS_STOPPED} AND r.reason IN ('job_paused', 'upstream')) IS TRUE"
_UNFINISHED = f"""WITH {STOPPED_JOBS.format(reads_history="task_kind = 'workflow'")}
SELECT e.job_id, e.name, count(*) FILTER (WHERE {_IS_HELD}) AS held, count(*) FILTER (WHERE NOT {_IS_HELD}),
       (array_agg(r.scheduled_at ORDER BY r.scheduled_at) FILTER (WHERE NOT {_IS_HELD}))[:{MAX_NAMED_RUNS}]
{LIVE_TIMES} CROSS JOIN LATERAL (SELECT e.partition_id, e.job_id, k.scheduled_at) key
CROSS JOIN {live_run_of("key")} r WHERE r.own IS NULL GROUP BY e.job_id, e.name ORDER BY e.name
"""


class UnfinishedRuns(NamedTuple):
    """Live runs of a paused or deleted job."""

    job_name: str
    held: int
    continuing: int
    oldest_continuing: list[RunKey]


def hold(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    """Hold the runs and backfills of jobs that were paused."""
    conn.execute(_PAUSE_BACKFILLS.encode(), _arguments(job_ids))
    if keys := [key_of(*row) for row in _execute(conn, HOLD, job_ids)]:
        conn.execute(_WITHDRAW.encode(), key_arguments(keys))
        conn.execute(_PARK.encode(), key_arguments(keys))
        _release_waiting(conn, job_ids)


def resume(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    """Let the held runs and backfills of resumed jobs continue."""
    conn.execute(_RESUME_BACKFILLS.encode(), _arguments(job_ids))
    _execute(conn, RESUME, job_ids)
    _release_waiting(conn, job_ids)


def cancel(conn: Connection, job_id: UUID, reason: Reason, error: str) -> None:
    """Cancel the runs of a job that was deleted or postponed."""
    if rows := _execute(driver(conn), CANCEL_UNBEGUN, [job_id], reason=reason, error=error).fetchall():
        keys = [key_of(job_id, row.scheduled_at) for row in rows]
        driver(conn).execute(_WITHDRAW.encode(), key_arguments(keys))
        count_ended(conn, [(row.namespace, row.task_kind, RunStatus.CANCELLED) for row in rows])
        _release_waiting(driver(conn), [job_id])


def unfinished(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> list[UnfinishedRuns]:
    """Return the live runs of these jobs, without the jobs that have none."""
    return [
        UnfinishedRuns(name, held, continuing, [key_of(job_id, at) for at in times or ()])
        for job_id, name, held, continuing, times in conn.execute(_UNFINISHED.encode(), _arguments(job_ids))
    ]


def held_backfills(conn: psycopg.Connection[Any], job_id: UUID) -> list[UUID]:
    """Return the backfills that the pause of a job holds."""
    return [backfill_id for (backfill_id,) in conn.execute(_HELD_BACKFILLS.encode(), _arguments([job_id]))]


def _execute(
    conn: psycopg.Connection[Any], statement: str, job_ids: Sequence[UUID], **values: str
) -> psycopg.Cursor[Any]:
    """Execute a statement about the runs of these jobs that have not begun."""
    bound = days_of_jobs(conn, job_ids, only_unbegun=True).bind(statement)
    return conn.cursor(row_factory=namedtuple_row).execute(bound, _arguments(job_ids) | values)


def _release_waiting(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    conn.execute(RELEASE_OF_JOBS, [*_arguments(job_ids).values()])
    conn.execute(NOTIFY)


def _arguments(job_ids: Sequence[UUID]) -> dict[str, str]:
    return {"partitions": array([*map(partition_of, job_ids)]), "jobs": array(job_ids)}
