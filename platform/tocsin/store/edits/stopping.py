"""Scheduled runs that have not begun: a pause holds them until the resume, and a deletion cancels them.

The caller has locked the jobs. The lock on a run decides its race with a claim, so no such run begins after the
commit. Runs that wait for upstream jobs are held when that wait ends (`store/dependencies`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from sqlalchemy import Connection

from tocsin.ids import RunKey, partition_of
from tocsin.model.status import RunStatus
from tocsin.store.edits.sql import LIVE_RUNS, LOCK_RUNS, SAME_RUN
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL, RESUME_JOBS
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.runs.cancellation import count_ended
from tocsin.store.runs.manual import key_of
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.transactions import driver
from tocsin.store.shards.wakeups import NOTIFY

MAX_NAMED_RUNS = 5

_JOBS = """edits AS MATERIALIZED (
    SELECT partition_id, job_id, name, namespace, {reads_history} AS was_workflow
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) AS k (partition_id, job_id)
    JOIN jobs USING (partition_id, job_id)
)"""
_IS_STOPPED = (
    "(r.origin = 'schedule' AND r.started_at IS NULL AND r.past_attempts IS NULL AND r.status <> 'running')"
)
_STOPPED = f"""WITH {_JOBS.format(reads_history="false")}, stopped AS MATERIALIZED (
    SELECT r.*, e.namespace {LIVE_RUNS} AND {_IS_STOPPED} {LOCK_RUNS}
)"""
_HOLD = f"""{_STOPPED}
UPDATE runs x SET status = 'scheduled', reason = 'job_paused', attempt = 0, fired_at = NULL,
       account = coalesce(r.account, '[]') || jsonb_build_object('until', clock_timestamp(), 'wait', CASE
           WHEN r.status = 'queued' THEN 'worker' WHEN EXISTS (SELECT FROM gate_queue x WHERE {SAME_RUN}) THEN 'limit'
           WHEN r.status = 'waiting' THEN 'overlap' ELSE 'node' END)
FROM stopped r WHERE {SAME_RUN} AND (r.reason IN ('upstream', 'job_paused')) IS NOT TRUE
RETURNING x.job_id, x.scheduled_at
"""
_CANCEL = f"""{_STOPPED}
UPDATE runs x SET status = 'cancelled', reason = 'job_deleted', error = 'the job was deleted',
       cancel_requested = true, finished_at = clock_timestamp()
FROM stopped r WHERE {SAME_RUN}
RETURNING x.job_id, x.scheduled_at, r.namespace, x.task_kind
"""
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
_UNFINISHED = f"""WITH {_JOBS.format(reads_history="task_kind = 'workflow'")}
SELECT e.job_id, e.name, count(*) FILTER (WHERE {_IS_STOPPED}), count(*) FILTER (WHERE NOT {_IS_STOPPED}),
       (array_agg(r.scheduled_at ORDER BY r.scheduled_at) FILTER (WHERE NOT {_IS_STOPPED}))[:{MAX_NAMED_RUNS}]
{LIVE_RUNS} GROUP BY e.job_id, e.name ORDER BY e.name
"""


class UnfinishedRuns(NamedTuple):
    """Live runs of a paused or deleted job."""

    job_name: str
    held: int
    continuing: int
    oldest_continuing: list[RunKey]


def hold(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    """Hold the runs of jobs that were paused."""
    if keys := [key_of(*row) for row in conn.execute(_HOLD.encode(), _arguments(job_ids))]:
        conn.execute(_WITHDRAW.encode(), key_arguments(keys))
        conn.execute(_PARK.encode(), key_arguments(keys))
        _release_waiting(conn, job_ids)


def resume(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    """Let the held runs of resumed jobs start."""
    conn.execute(RESUME_JOBS.encode(), _arguments(job_ids))
    _release_waiting(conn, job_ids)


def cancel(conn: Connection, job_id: UUID) -> None:
    """Cancel the runs of a job that was deleted."""
    if rows := named_rows(driver(conn), _CANCEL, _arguments([job_id])):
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


def _release_waiting(conn: psycopg.Connection[Any], job_ids: Sequence[UUID]) -> None:
    conn.execute(RELEASE_OF_JOBS, [*_arguments(job_ids).values()])
    conn.execute(NOTIFY)


def _arguments(job_ids: Sequence[UUID]) -> dict[str, str]:
    return {"partitions": array([*map(partition_of, job_ids)]), "jobs": array(job_ids)}
