"""Number of a team's runs in each past hour.

Runs are counted by their keys, one day at a time from the latest on, until MAX_COUNTED_RUNS is reached. The runs of a
team with more than FEW_JOBS jobs in a database are not counted.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Integer, cast, func, select, true

from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import recent
from tocsin.store.scheduled_times.calendar import HOUR
from tocsin.store.schema.tables import runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

MAX_COUNTED_RUNS = 100_000  # per database
_HOURS_PER_STATEMENT = 24


def by_hour(
    shards: ShardMap, namespace: str, start: datetime, hours: int, now: datetime
) -> tuple[list[int | None], list[MissingShard]]:
    """Return the number of runs until `now` in each hour from `start` on; None for hours that were not counted."""
    begun = min(max((now - start) // HOUR + 1, 0), hours)

    def read(conn: Connection, partitions: list[int] | None) -> list[dict[int, int]]:
        criteria = recent.job_conditions(conn, JobFilter(namespace=namespace), partitions)
        job_keys = recent.few_jobs(conn, criteria, recent.FEW_JOBS) if begun else None
        return [{} if job_keys is None else _count(conn, job_keys, start, begun, now)]

    pages, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    counts = [
        sum(page[hour] for page in pages) if all(hour in page for page in pages) else None
        for hour in range(begun)
    ]
    return [*counts, *[0] * (hours - begun)], missing


# Index: runs_pkey of each day. Cost: a probe per job and day, and an entry per run.
def _count(conn: Connection, job_keys: Any, start: datetime, hours: int, now: datetime) -> dict[int, int]:
    """Return the number of runs by the number of their hour, for the hours that were counted completely."""
    recent.read_by_index(conn)
    counts: dict[int, int] = {}
    for end in range(hours, 0, -_HOURS_PER_STATEMENT):
        first = max(end - _HOURS_PER_STATEMENT, 0)
        room = MAX_COUNTED_RUNS - sum(counts.values())
        in_span = (
            runs.c.scheduled_at >= start + first * HOUR,
            runs.c.scheduled_at < min(start + end * HOUR, now),
        )
        of_job = (
            select(runs.c.scheduled_at)
            .where(recent.same_key(runs, job_keys), *in_span)
            .limit(room + 1)
            .lateral()
        )
        hour = cast(func.floor(func.date_part("epoch", of_job.c.scheduled_at - start) / 3600), Integer).label(
            "hour"
        )
        hours_of_runs = select(hour).select_from(job_keys.join(of_job, true())).limit(room + 1).subquery()
        rows = conn.execute(select(hours_of_runs.c.hour, func.count()).group_by(hours_of_runs.c.hour)).all()
        if sum(count for _, count in rows) > room:
            break
        counts |= dict.fromkeys(range(first, end), 0) | {row[0]: row[1] for row in rows}
    return counts
