"""Past runs of jobs: the latest ones of each job in a list, and their typical duration."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from statistics import median
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, func, select, text

from tocsin.ids import partition_of
from tocsin.model.status import RunStatus
from tocsin.store.schema.tables import runs
from tocsin.store.shards import Shard, ShardMap, transactions

# Index: runs_pkey of each day, backwards. Cost: one probe per job and day, back to the oldest of the runs.
_LAST = text("""
SELECT k.job_id, r.* FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[])) AS k (partition_id, job_id)
CROSS JOIN LATERAL (
    SELECT scheduled_at, status, reason, started_at, finished_at FROM runs r
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id ORDER BY scheduled_at DESC LIMIT :count
) r
ORDER BY r.scheduled_at DESC
""")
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
        parameters = {"partitions": [partition_of(job_id) for job_id in shard_job_ids], "jobs": shard_job_ids}

        def read(conn: Connection, parameters: dict[str, Any] = parameters) -> list[Any]:
            return list(conn.execute(_LAST, {**parameters, "count": count}))

        for row in transactions.run(shard, read):
            runs.setdefault(row.job_id, []).append(row)
    return runs


def typical_duration(conn: Connection, job_id: UUID) -> timedelta | None:
    """Return the median duration of the successful ones among the last 20 runs of a week; None without any.

    Index: runs_pkey of each of the days, backwards.
    """
    now = func.clock_timestamp()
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


# Index: gaps_pkey, runs_pkey.
_LOST_IN_PAUSE = """
SELECT true FROM gaps g
WHERE partition_id = %s AND job_id = %s AND first_at = %s AND reason = 'paused' AND NOT EXISTS (
    SELECT FROM runs r WHERE r.partition_id = g.partition_id AND r.job_id = g.job_id AND r.scheduled_at >= g.first_at)
"""


def was_lost_in_pause(conn: Connection, job_id: UUID, at: datetime) -> bool:
    """Return whether this scheduled time passed in a pause, and the job has not run since."""
    return bool(conn.exec_driver_sql(_LOST_IN_PAUSE, (partition_of(job_id), job_id, at)).scalar())
