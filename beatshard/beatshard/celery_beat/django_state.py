"""State of the jobs that come from rows of django-celery-beat, read from all shards without their documents."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from types import SimpleNamespace
from typing import Any, Literal
from uuid import UUID

from sqlalchemy import Connection, text

from beatshard.celery_beat.entries import SOURCE
from tocsin.errors import ShardUnavailableError
from tocsin.ids import partition_of
from tocsin.model.tasks.celery_task import NOT_SENT, ROW_JOB
from tocsin.store.jobs.past_runs import newest_runs
from tocsin.store.schema.live_runs import QUEUED_OR_RUNNING
from tocsin.store.shards import ShardMap
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.shards.merged_lists import newest_first
from tocsin.store.shards.transactions import driver

_MAX_JOBS = 1_000_000  # jobs
_KEYS = 1000  # jobs in one statement

# Index: jobs_team, triggers_job. Cost: one probe for each job of the namespace.
_JOBS = text("""
SELECT j.partition_id, j.job_id, j.name, j.labels ->> 'spec' AS spec, j.labels ->> 'row' AS row, j.paused,
       j.pause_reason, j.definition -> 'schedule' ? 'at' AS once, t.scheduled_at,
       j.definition #>> '{schedule,cron}' AS cron, j.definition #>> '{schedule,timeZone}' AS zone,
       CAST(j.definition #>> '{schedule,everySec}' AS float8) AS every, j.created_at
FROM jobs j LEFT JOIN triggers t
  ON t.partition_id = j.partition_id AND t.job_id = j.job_id AND t.kind = 'schedule'
WHERE j.namespace = :namespace AND j.deleted_at IS NULL AND starts_with(j.name, :prefix)
  AND j.labels ->> 'source' = :source AND j.labels ->> 'app' = :app
ORDER BY j.job_id DESC
""")
_ONLY_RUN = f"""CASE WHEN finished_at IS NULL THEN 'unsent'
    WHEN starts_with(error, '{NOT_SENT}') THEN 'withdrawn' END AS state"""
# The time of a job that runs once is never before its creation, except for the difference of two clocks.
_CLOCK_MARGIN = timedelta(days=1)
# Index: runs_pkey of the days since. Cost: the runs since then.
_RUNS = """
SELECT w.partition_id, w.job_id, max(r.scheduled_at) AS last, count(*) AS count
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[]), CAST(:since AS timestamptz[]))
  AS w (partition_id, job_id, since)
JOIN runs r ON r.partition_id = w.partition_id AND r.job_id = w.job_id AND r.scheduled_at > w.since
WHERE r.origin = 'schedule' AND ON_DAYS(r.scheduled_at)
GROUP BY w.partition_id, w.job_id
"""
# Index: runs_queued, runs_leased. Cost: all live runs of the shard, which are few when nothing is fired.
_UNSENT = text(f"""
SELECT r.job_id, r.partition_id FROM {QUEUED_OR_RUNNING} r JOIN jobs j USING (partition_id, job_id)
WHERE r.scheduled_at <= :until AND j.namespace = :namespace
  AND j.labels ->> 'source' = :source AND j.labels ->> 'app' = :app
ORDER BY r.job_id DESC LIMIT 1
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class JobState:
    """A row's job; `next_at` is the pending scheduled time."""

    pk: int
    job_id: UUID
    spec: str | None
    row: str | None
    paused: bool
    pause_reason: str | None
    once: bool
    next_at: datetime | None
    rhythm: tuple[str, str] | float | None  # crontab and time zone, or the interval in seconds
    only_run: Literal["unsent", "withdrawn"] | None = None  # of a job that runs once and has fired


def read(shards: ShardMap, namespace: str, app: str) -> dict[int, JobState]:
    """Return the jobs of an app's rows by the rows' keys. Raises ShardUnavailableError if any shard is."""
    parameters = {"namespace": namespace, "app": app, "source": SOURCE, "prefix": ROW_JOB}

    def read_jobs(conn: Connection) -> list[Any]:
        rows = conn.execute(_JOBS, parameters).all()
        fired = {
            row.job_id: row.created_at - _CLOCK_MARGIN for row in rows if row.once and not row.scheduled_at
        }
        newest = newest_runs(conn, fired, condition="origin = 'schedule'", columns=_ONLY_RUN)
        only_runs = {job_id: run.state for job_id, (run,) in newest.items()}
        return [SimpleNamespace(**row._mapping, only_run=only_runs.get(row.job_id)) for row in rows]

    states = {}
    for row in _from_all(shards, read_jobs):
        pk = row.name.removeprefix(ROW_JOB)
        if pk.isdecimal():
            states[int(pk)] = JobState(
                pk=int(pk),
                job_id=row.job_id,
                spec=row.spec,
                row=row.row,
                paused=row.paused,
                pause_reason=row.pause_reason,
                once=bool(row.once),
                next_at=row.scheduled_at,
                rhythm=(row.cron, row.zone) if row.cron else row.every,
                only_run=row.only_run,
            )
    return states


def runs_since(shards: ShardMap, jobs: Sequence[tuple[UUID, datetime]]) -> dict[UUID, tuple[datetime, int]]:
    """Return the newest scheduled run of each job after an instant, and their number; nothing if there is none."""
    runs: dict[UUID, tuple[datetime, int]] = {}
    for first in range(0, len(jobs), _KEYS):
        for row in _from_all(shards, partial(_count_runs, jobs[first : first + _KEYS])):
            last, count = runs.get(row.job_id, (row.last, 0))
            runs[row.job_id] = (max(last, row.last), count + row._mapping["count"])
    return runs


def _count_runs(jobs: Sequence[tuple[UUID, datetime]], conn: Connection) -> list[Any]:
    """Return the rows of _RUNS, of which a job has one for each group of days."""
    parameters = {
        "partitions": [partition_of(job) for job, _ in jobs],
        "jobs": [job for job, _ in jobs],
        "since": [since for _, since in jobs],
    }

    def count(days: Days) -> Iterable[Any]:
        return conn.execute(text(days.bind(_RUNS)), parameters)

    rows = scan(driver(conn), count, low=min(since for _, since in jobs))
    return sorted(rows, key=lambda row: row.job_id, reverse=True)


def has_unsent(shards: ShardMap, namespace: str, app: str, until: datetime) -> bool:
    """Return whether a task that was due by then has not been sent yet."""
    parameters = {"namespace": namespace, "app": app, "source": SOURCE, "until": until}
    return bool(_from_all(shards, lambda conn: conn.execute(_UNSENT, parameters)))


def _from_all(shards: ShardMap, read_rows: Callable[[Connection], Iterable[Any]]) -> list[Any]:
    def read(conn: Connection, held: list[int] | None) -> list[Any]:
        partitions = None if held is None else set(held)
        rows = read_rows(conn)
        return [row for row in rows if partitions is None or row.partition_id in partitions]

    rows, missing = newest_first(shards, read, lambda row: row.job_id, _MAX_JOBS)
    if missing:
        raise ShardUnavailableError(missing[0].detail)
    return rows
