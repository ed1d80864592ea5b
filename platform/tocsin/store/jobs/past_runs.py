"""Past runs of jobs: the latest ones of each job in a list, and their typical duration."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from statistics import median
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select, text

from tocsin.ids import partition_of
from tocsin.model.status import RunStatus
from tocsin.store.schema.tables import runs
from tocsin.store.shards import Shard, ShardMap, transactions
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.shards.transactions import database_now, driver

# Index: runs_pkey of each day, backwards. Cost: one probe per job and day, back to the oldest of the runs.
_NEWEST = """
SELECT k.job_id, r.*
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[]), CAST(:after AS timestamptz[]))
     AS k (partition_id, job_id, after)
CROSS JOIN LATERAL (
    SELECT scheduled_at, {columns} FROM runs r
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND ON_DAYS(r.scheduled_at)
      AND r.scheduled_at > coalesce(k.after, '-infinity') AND {condition}
    ORDER BY scheduled_at DESC LIMIT :count
) r
ORDER BY r.scheduled_at DESC
"""
_MAX_RUNS = 20
_DAYS = timedelta(days=7)


def last_runs(shards: ShardMap, job_ids: Sequence[UUID]) -> dict[UUID, Any]:
    """Return the run with the latest scheduled time for each job that has runs. Raises ShardUnavailableError."""
    return {job_id: job_runs[0] for job_id, job_runs in latest_runs(shards, job_ids, 1).items()}


def latest_runs(shards: ShardMap, job_ids: Sequence[UUID], count: int) -> dict[UUID, list[Any]]:
    """Return at most `count` runs for each job that has runs, latest first. Raises ShardUnavailableError."""
    by_shard: defaultdict[Shard, list[UUID]] = defaultdict(list)
    for job_id in job_ids:
        by_shard[shards.shard_of(partition_of(job_id))].append(job_id)
    runs: dict[UUID, list[Any]] = {}
    for shard, shard_job_ids in by_shard.items():
        runs |= transactions.run(shard, partial(newest_runs, after=dict.fromkeys(shard_job_ids), count=count))
    return runs


def newest_runs(
    conn: Connection,
    after: Mapping[UUID, datetime | None],
    count: int = 1,
    *,
    condition: str = "true",
    columns: str = "status, reason, started_at, finished_at",
) -> dict[UUID, list[Any]]:
    """Return at most `count` runs for each job in `after` that has matching ones, latest first.

    `after` has the time after which a job's runs must be scheduled, or None. `condition` and `columns` are SQL.

    Weakness: for a job without that time and with fewer runs, all days are read. A job's creation is no limit,
    because backfills and manual runs have earlier times.
    """
    statement = _NEWEST.format(columns=columns, condition=condition)
    remaining = dict(after)
    job_runs: dict[UUID, list[Any]] = {}

    def read(days: Days) -> list[tuple[Days, Sequence[Any]]]:
        parameters = {
            "partitions": array([*map(partition_of, remaining)]),
            "jobs": array([*remaining]),
            "after": array([*remaining.values()]),
            "count": count,
        }
        return [(days, conn.execute(text(days.bind(statement)), parameters).all())]

    times = [time for time in after.values() if time is not None]
    low = min(times) if times and len(times) == len(after) else None
    for days, rows in scan(driver(conn), read, low=low) if after else ():
        for row in rows:
            job_runs.setdefault(row.job_id, []).append(row)
        remaining = {
            job_id: time
            for job_id, time in remaining.items()
            if len(job_runs.get(job_id, ())) < count and (time is None or _begins_after(days, time))
        }
        if not remaining:
            break
    return {job_id: rows[:count] for job_id, rows in job_runs.items()}


def _begins_after(days: Days, time: datetime) -> bool:
    return Days.of([time]).ranges[0][0] < days.ranges[0][0]


def typical_duration(conn: Connection, job_id: UUID) -> timedelta | None:
    """Return the median duration of the successful ones among the last 20 runs of a week; None without any.

    Index: runs_pkey of each of the days, backwards.
    """
    now = database_now(conn)
    last = (
        select(runs.c.status, runs.c.started_at, runs.c.finished_at)
        .where(
            runs.c.partition_id == partition_of(job_id),
            runs.c.job_id == job_id,
            runs.c.scheduled_at.between(now - _DAYS, now),
        )
        .order_by(runs.c.scheduled_at.desc())
        .limit(_MAX_RUNS)
    )
    durations = [
        row.finished_at - row.started_at
        for row in conn.execute(last)
        if row.status == RunStatus.SUCCEEDED and row.started_at is not None
    ]
    return (
        timedelta(seconds=median(duration.total_seconds() for duration in durations)) if durations else None
    )


# Index: gaps_pkey.
_IS_IN_PAUSE = (
    "SELECT true FROM gaps WHERE partition_id = %s AND job_id = %s AND first_at = %s AND reason = 'paused'"
)


def was_lost_in_pause(conn: Connection, job_id: UUID, at: datetime) -> bool:
    """Return whether this scheduled time passed in a pause, and the job has not run since."""
    is_in_pause = conn.exec_driver_sql(_IS_IN_PAUSE, (partition_of(job_id), job_id, at)).scalar()
    return bool(is_in_pause) and not newest_runs(conn, {job_id: at - timedelta(microseconds=1)})
