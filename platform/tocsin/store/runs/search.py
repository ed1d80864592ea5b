"""Search runs of all jobs of a team, across shards.

There is no index of all runs by time, because every run would have to pay for it. Instead the newest runs of each job
that matches the filter are read by key and merged.

Weakness: a page costs one index probe for each of these jobs and each day, about a tenth of a second for ten thousand
jobs. Filtering by `name`, `owner` or `labels` reduces that.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, func, select, true

from tocsin.store.jobs.listing import JobFilter, conditions
from tocsin.store.runs.reading import Run, assembled, columns
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

LATELY = timedelta(days=2)  # only runs scheduled within this time are checked for changes
NEWEST = 20  # number of runs per job that are checked for changes
_OF_THE_JOB = (runs.c.partition_id == jobs.c.partition_id, runs.c.job_id == jobs.c.job_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangedRun:
    """Run with the time of its last change."""

    run: Run
    at: datetime


def changed(
    shards: ShardMap, job_filter: JobFilter, since: datetime, until: datetime, limit: int
) -> tuple[list[ChangedRun], list[MissingShard]]:
    """Return runs that changed after `since`, up to `until`: at most `limit`, newest first.

    Of each job the NEWEST runs are checked. Index: as above.
    """
    at = func.greatest(runs.c.created_at, runs.c.fired_at, runs.c.attempt_started_at, runs.c.finished_at)
    recent = [*_OF_THE_JOB, runs.c.scheduled_at >= until - LATELY]

    def read(conn: Connection, held: list[int] | None) -> list[ChangedRun]:
        newest_of_job = (
            select(*columns(), at.label("changed_at"))
            .where(*recent)
            .order_by(runs.c.scheduled_at.desc())
            .limit(NEWEST)
            .lateral("own")
        )
        changes = _joined(newest_of_job, job_filter, held).where(
            newest_of_job.c.changed_at > since, newest_of_job.c.changed_at <= until
        )
        rows = conn.execute(changes.order_by(newest_of_job.c.changed_at.desc()).limit(limit)).all()
        return [ChangedRun(run=run, at=run.row.changed_at) for run in assembled(conn, rows)]

    return newest_first(shards, read, lambda change: change.at, limit)


def _joined(newest_of_job: Any, job_filter: JobFilter, held: list[int] | None) -> Any:
    of_job = [jobs.c[name].label(f"job_{name}") for name in ("name", "owner", "labels", "task_kind")]
    statement = select(*newest_of_job.c, *of_job, jobs.c.jitter_us).select_from(
        jobs.join(newest_of_job, true())
    )
    statement = statement.where(*conditions(job_filter))
    return statement if held is None else statement.where(jobs.c.partition_id.in_(held))
