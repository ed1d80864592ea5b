"""Number of a team's runs in each hour, by status.

The database counts, so this covers far more runs than `summary`. Beyond MAX_RUNS there is no result: a chart of a
part of the runs would mislead.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, Integer, cast, func, select, true

from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import recent
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

HOUR = timedelta(hours=1)
MAX_RUNS = 100_000  # in each database
Counts = Counter[tuple[int, str]]  # by the number of the hour, and status


@dataclass(frozen=True, slots=True)
class HourlyRuns:
    """Counts of runs; None if a database has too many."""

    counts: Counts | None
    missing: list[MissingShard]


def count(shards: ShardMap, job_filter: JobFilter, start: datetime, end: datetime) -> HourlyRuns:
    """Count the runs that are scheduled from `start` to before `end`; hours begin at `start`."""

    def read(conn: Connection, partitions: list[int] | None) -> list[Counts | None]:
        matching = _matching(conn, job_filter, partitions, start, end)
        if matching is None:
            return [None]
        rows = matching.limit(MAX_RUNS + 1).subquery()
        seconds = func.date_part("epoch", rows.c.scheduled_at) - start.timestamp()
        hour = cast(func.floor(seconds / HOUR.total_seconds()), Integer).label("hour")
        groups = conn.execute(select(hour, rows.c.status, func.count()).group_by(hour, rows.c.status))
        counts = Counter({(number, status): total for number, status, total in groups})
        return [counts if counts.total() <= MAX_RUNS else None]

    pages, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    complete = [page for page in pages if page is not None]
    return HourlyRuns(sum(complete, Counter()) if len(complete) == len(pages) else None, missing)


# Index: runs_pkey, or runs_recent.
def _matching(
    conn: Connection, job_filter: JobFilter, partitions: list[int] | None, start: datetime, end: datetime
) -> Any | None:
    """Return the query for the runs: by job if the jobs are few, else by time if all teams have few runs."""
    job_criteria = recent.job_conditions(conn, job_filter, partitions)
    job_keys = recent.few_jobs(conn, job_criteria, recent.FEW_JOBS)
    recent.read_by_index(conn)
    in_span = select(runs.c.scheduled_at, runs.c.status).where(
        runs.c.scheduled_at >= start, runs.c.scheduled_at < end
    )
    if job_keys is not None:
        of_job = in_span.where(recent.same_key(runs, job_keys)).limit(MAX_RUNS + 1).lateral()
        return select(of_job).select_from(job_keys.join(of_job, true()))
    # Materialized, because the limit would make the planner prefer a scan of the table.
    all_teams = in_span.add_columns(runs.c.partition_id, runs.c.job_id).cte().prefix_with("MATERIALIZED")
    limit = MAX_RUNS // 10  # each run costs a probe of jobs_pkey
    if conn.scalar(select(func.count()).select_from(select(all_teams).limit(limit).subquery())) == limit:
        return None
    job = select(jobs.c.job_id).where(recent.job_of(all_teams, job_criteria)).limit(1).lateral()
    return select(all_teams).join(job, true())
