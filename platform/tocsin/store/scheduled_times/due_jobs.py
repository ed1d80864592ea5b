"""Jobs of a team that have scheduled times in a span. As in `calendar`, times are computed once for each spec."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import Connection, select

from tocsin import schedules
from tocsin.schedules.budget import StepLimitError
from tocsin.store.jobs.listing import JobFilter, conditions
from tocsin.store.scheduled_times import calendar
from tocsin.store.schema.tables import jobs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

MAX_LISTED_JOBS = 200
_MAX_TIMES = 10**9  # limit of a count that is never reached
_MICROSECOND = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class DueJob:
    """Job with its first scheduled time in the span, and the number of its times there."""

    job_id: UUID
    job_name: str
    owner: str
    at: datetime
    count: int


@dataclass(slots=True, kw_only=True)
class DueJobs:
    """Earliest due jobs, and the number of all. `complete`: whether every job was examined."""

    items: list[DueJob] = field(default_factory=list)
    jobs: int = 0
    complete: bool = True
    missing: list[MissingShard] = field(default_factory=list)


class _DueSpec(NamedTuple):
    at: datetime
    spec_id: int
    times: int
    jobs: int


def read(shards: ShardMap, namespace: str, start: datetime, end: datetime) -> DueJobs:
    """Return the active jobs with a scheduled time from `start` on and before `end`."""

    def read_shard(conn: Connection, partitions: list[int] | None) -> list[DueJobs]:
        criteria = conditions(JobFilter(namespace=namespace))
        if partitions is not None:
            criteria.append(jobs.c.partition_id.in_(partitions))
        specs, complete = _due_specs(calendar.jobs_by_spec(conn, criteria), start, end)
        items = _earliest_jobs(conn, criteria, specs)
        return [DueJobs(items=items, jobs=sum(spec.jobs for spec in specs), complete=complete)]

    pages, missing = newest_first(shards, read_shard, lambda _: 0, len(shards.shards))
    items = sorted((job for page in pages for job in page.items), key=lambda job: (job.at, job.job_name))
    return DueJobs(
        items=items[:MAX_LISTED_JOBS],
        jobs=sum(page.jobs for page in pages),
        complete=all(page.complete for page in pages),
        missing=missing,
    )


def _due_specs(rows: list[calendar.SpecJobs], start: datetime, end: datetime) -> tuple[list[_DueSpec], bool]:
    """Return the specs with times in the span, earliest first, and whether all specs were examined."""
    specs = []
    complete = sum(row.jobs for row in rows) <= calendar.MAX_JOBS
    try:
        for row in rows:
            schedule = calendar.schedule_of(row.spec)
            first = schedules.next_after(schedule, start - _MICROSECOND)
            if first is not None and first < end:
                later, _ = schedules.count_between(schedule, first, end - _MICROSECOND, _MAX_TIMES)
                specs.append(_DueSpec(first, row.spec_id, 1 + later, row.jobs))
    except StepLimitError:
        complete = False
    return sorted(specs), complete


# Index: jobs_spec or jobs_team. Cost: MAX_LISTED_JOBS rows, and those of paused and foreign jobs with these specs.
def _earliest_jobs(conn: Connection, criteria: list[Any], specs: list[_DueSpec]) -> list[DueJob]:
    """Return the jobs of the first specs, until the list is full."""
    by_id = {}
    room = MAX_LISTED_JOBS
    for spec in specs:
        by_id[spec.spec_id] = spec
        if (room := room - spec.jobs) <= 0:
            break
    active = select(jobs.c.job_id, jobs.c.name, jobs.c.owner, jobs.c.spec_id).where(*criteria, ~jobs.c.paused)
    # The last spec is read separately, because it may have so many jobs that they displace the earlier ones.
    return [
        DueJob(job_id=job_id, job_name=name, owner=owner, at=by_id[spec_id].at, count=by_id[spec_id].times)
        for spec_ids in (list(by_id)[:-1], list(by_id)[-1:])
        if spec_ids
        for job_id, name, owner, spec_id in conn.execute(
            active.where(jobs.c.spec_id.in_(spec_ids)).limit(MAX_LISTED_JOBS)
        )
    ]
