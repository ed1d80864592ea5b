"""Scheduled times of all jobs of a team: number per hour, next jobs, and missed times.

Upcoming times are computed once for each spec, that is, for all jobs with the same schedule. Jitter is ignored.
When the request's budget of steps is used up, the remaining specs are left out: those with the fewest jobs.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import Connection, and_, func, select, text

from tocsin import schedules
from tocsin.clock import monotonic
from tocsin.model.status import PLANNED_GAPS, RunOrigin, RunStatus
from tocsin.schedules.budget import StepLimitError, spend
from tocsin.store.jobs.listing import JobFilter, conditions
from tocsin.store.runs.recent import FEW_JOBS, few_jobs
from tocsin.store.schema.tables import gaps, jobs, specs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import scan
from tocsin.store.shards.merged_lists import MissingShard, newest_first
from tocsin.store.shards.transactions import driver
from tocsin.store.triggers.plans import parse_spec

HOUR = timedelta(hours=1)
MAX_JOBS = 100_000  # per database; times of further jobs are not counted
_SPEC_STEPS = 20  # parsing a spec takes about as long as this many searches
_ALL = 10**9  # limit of a count that is never reached
_MICROSECOND = timedelta(microseconds=1)
MAX_GAPS = 1_000
KEPT_SECONDS = 60.0  # lifetime of the cached number of jobs per schedule
MAX_CACHED_TEAMS = 1_000  # cached teams
MAX_CACHED_TIMES = 200  # of each team; some pass while they are cached
NEXT = 5  # number of upcoming jobs to return


@dataclass(frozen=True, slots=True, kw_only=True)
class MissedTimes:
    """Scheduled times of a job that were not run, from `first` to `last`."""

    job_id: UUID
    job_name: str
    first: datetime
    last: datetime
    count: int
    at_least: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class UpcomingTime:
    """Next scheduled time of a job."""

    job_id: UUID
    job_name: str
    at: datetime


class SpecJobs(NamedTuple):
    """Spec as JSON, with the number of jobs that have it."""

    spec_id: int
    spec: str
    jobs: int


@dataclass(slots=True, kw_only=True)
class Calendar:
    """Upcoming and missed scheduled times. `complete`: whether every job and time was counted."""

    hours: list[int]
    missed: list[MissedTimes] = field(default_factory=list)
    coming: list[UpcomingTime] = field(default_factory=list)
    complete: bool = True
    missing: list[MissingShard] = field(default_factory=list)


def read(shards: ShardMap, namespace: str, start: datetime, hours: int, now: datetime) -> Calendar:
    """Return the calendar for a number of hours from `start` on. Scheduled times count from `now` on."""
    team_criteria = conditions(JobFilter(namespace=namespace))
    calendar = Calendar(hours=[0] * hours)
    end = start + hours * HOUR

    def read_shard(conn: Connection, partitions: list[int] | None) -> list[Any]:
        job_criteria = (
            team_criteria if partitions is None else [*team_criteria, jobs.c.partition_id.in_(partitions)]
        )
        if end > now:
            _count(conn, job_criteria, calendar, start, now)
        calendar.coming += _next(conn, namespace, now)
        return _missed(conn, job_criteria, start, end)

    calendar.missed, calendar.missing = newest_first(shards, read_shard, lambda gap: gap.last, MAX_GAPS)
    calendar.coming = sorted(calendar.coming, key=lambda coming: coming.at)[:NEXT]
    return calendar


def _count(
    conn: Connection, job_criteria: list[Any], calendar: Calendar, start: datetime, now: datetime
) -> None:
    """Add the number of upcoming times to each hour of the calendar."""
    rows = jobs_by_spec(conn, job_criteria)
    calendar.complete = calendar.complete and sum(row.jobs for row in rows) <= MAX_JOBS
    present = (now - start) // HOUR
    try:
        for _, spec, job_count in rows:
            for hour, count in _times(spec, start, len(calendar.hours), start + max(present, 0) * HOUR):
                upcoming = _rest_of_hour(spec, now, start + (hour + 1) * HOUR) if hour == present else count
                calendar.hours[hour] += upcoming * job_count
    except StepLimitError:
        calendar.complete = False


_counted: dict[str, tuple[float, list[SpecJobs]]] = {}  # cache by database and statement


# Index: jobs_team, specs_pkey. Cost: an entry and a row for each job, MAX_JOBS at most.
def jobs_by_spec(conn: Connection, job_criteria: list[Any]) -> list[SpecJobs]:
    """Return the specs of a team's active jobs, those with the most jobs first."""
    scheduled = and_(*job_criteria, ~jobs.c.paused, jobs.c.spec_id.is_not(None))
    selected = (
        select(jobs.c.spec_id).where(scheduled).order_by(jobs.c.job_id.desc()).limit(MAX_JOBS + 1).subquery()
    )
    counted = select(selected.c.spec_id, func.count().label("jobs")).group_by(selected.c.spec_id).subquery()
    statement = select(specs, counted.c.jobs).join(counted, counted.c.spec_id == specs.c.spec_id)
    key = f"{driver(conn).info.dsn} {statement.compile(compile_kwargs={'literal_binds': True})}"
    cached_at, rows = _counted.get(key, (-KEPT_SECONDS, []))
    if monotonic() - cached_at >= KEPT_SECONDS:
        rows = [SpecJobs(row.spec_id, json.dumps(row.spec), row.jobs) for row in conn.execute(statement)]
        rows.sort(key=lambda row: -row.jobs)
        if len(_counted) >= MAX_CACHED_TEAMS:
            _counted.clear()
        if sum(row.jobs for row in rows) > FEW_JOBS:  # a small team sees its changes immediately
            _counted[key] = (monotonic(), rows)
    return rows


def schedule_of(spec: str) -> schedules.Schedule:
    """Parse the schedule of a spec. Raises StepLimitError."""
    spend(_SPEC_STEPS)
    return parse_spec(json.loads(spec)).schedule


def _rest_of_hour(spec: str, now: datetime, end: datetime) -> int:
    """Return the number of times between `now` and `end`."""
    return schedules.count_between(schedule_of(spec), now, end - _MICROSECOND, _ALL)[0]


@lru_cache(maxsize=10_000)
def _times(spec: str, start: datetime, hours: int, begin: datetime) -> Sequence[tuple[int, int]]:
    """Return the hours from `begin` on that have times, each with their number."""
    schedule = schedule_of(spec)
    counts = []
    first = schedules.next_after(schedule, begin - _MICROSECOND)
    while first is not None and (hour := (first - start) // HOUR) < hours:
        last = start + (hour + 1) * HOUR - _MICROSECOND
        count = 1
        following = schedules.next_after(schedule, first)
        if following is not None and following <= last:
            count += schedules.count_between(schedule, first, last, _ALL)[0]
            following = schedules.next_after(schedule, last)
        counts.append((hour, count))
        first = following
    return counts


# Index: triggers_pkey, one probe for each partition. The first triggers of each partition are all triggers up to the
# horizon. A team with a small share of the jobs may have none among them.
_NEXT_BY_TIME = text("""
WITH first AS MATERIALIZED (
    SELECT t.* FROM partitions p CROSS JOIN LATERAL (
        SELECT partition_id, job_id, scheduled_at, fire_at FROM triggers t
        WHERE t.partition_id = p.partition_id AND t.fire_at > now() ORDER BY t.fire_at LIMIT :shown
    ) t
), horizon AS (
    SELECT max(fire_at) AS at FROM first GROUP BY partition_id HAVING count(*) = :shown ORDER BY 1 LIMIT 1
)
SELECT f.job_id, j.name, f.scheduled_at
FROM (SELECT * FROM first WHERE fire_at <= ALL (SELECT at FROM horizon) AND scheduled_at > now() ORDER BY fire_at) f
CROSS JOIN LATERAL (
    SELECT j.name FROM jobs j JOIN triggers t USING (partition_id, job_id)
    WHERE j.partition_id = f.partition_id AND j.job_id = f.job_id AND j.namespace = :namespace
      AND t.fire_at = f.fire_at AND t.kind = 'schedule' LIMIT 1
) j
ORDER BY f.fire_at LIMIT :shown
""")

# Index: jobs_team, triggers_job. Cost: a row and a probe for each job of the team, MAX_JOBS at most.
_NEXT_BY_JOB = text("""
SELECT j.job_id, j.name, t.scheduled_at
FROM (SELECT * FROM jobs WHERE namespace = :namespace AND deleted_at IS NULL AND NOT paused LIMIT :most) j
CROSS JOIN LATERAL (
    SELECT scheduled_at FROM triggers t
    WHERE t.partition_id = j.partition_id AND t.job_id = j.job_id AND t.kind = 'schedule' LIMIT 1
) t
WHERE j.spec_id IS NOT NULL AND t.scheduled_at > now()
ORDER BY t.scheduled_at LIMIT :shown
""")


_upcoming: dict[str, tuple[float, list[UpcomingTime]]] = {}  # cache by database and team


def _next(conn: Connection, namespace: str, now: datetime) -> list[UpcomingTime]:
    """Return the next scheduled times of a team. A search through many jobs serves later requests as well."""
    key = f"{driver(conn).info.dsn} {namespace}"
    cached_at, upcoming = _upcoming.get(key, (-KEPT_SECONDS, []))
    if monotonic() - cached_at < KEPT_SECONDS:
        return [time for time in upcoming if time.at > now]
    arguments = {"namespace": namespace, "shown": NEXT}
    if upcoming := _upcoming_times(conn, _NEXT_BY_TIME, arguments):
        return upcoming
    upcoming = _upcoming_times(conn, _NEXT_BY_JOB, arguments | {"shown": MAX_CACHED_TIMES, "most": MAX_JOBS})
    if few_jobs(conn, conditions(JobFilter(namespace=namespace)), FEW_JOBS) is None:
        if len(_upcoming) >= MAX_CACHED_TEAMS:
            _upcoming.clear()
        _upcoming[key] = (monotonic(), upcoming)
    return upcoming


def _upcoming_times(conn: Connection, statement: Any, arguments: dict[str, Any]) -> list[UpcomingTime]:
    rows = conn.execute(statement, arguments)
    return [UpcomingTime(job_id=row.job_id, job_name=row.name, at=row.scheduled_at) for row in rows]


# Index: gaps_last.
def _missed(conn: Connection, job_criteria: list[Any], start: datetime, end: datetime) -> list[MissedTimes]:
    same_job = and_(jobs.c.partition_id == gaps.c.partition_id, jobs.c.job_id == gaps.c.job_id)
    statement = (
        select(gaps, jobs.c.name, gaps.c["count"].label("times"))
        .join(jobs, same_job)
        .where(*job_criteria, gaps.c.last_at >= start, gaps.c.last_at < end)
        .where(func.coalesce(gaps.c.reason, "").not_in(PLANNED_GAPS))
        .order_by(gaps.c.last_at.desc())
        .limit(MAX_GAPS)
    )
    rows = conn.execute(statement).all()
    return [
        MissedTimes(
            job_id=row.job_id,
            job_name=row.name,
            first=row.first_at,
            last=row.last_at,
            count=max(row.times - recovered, 0),
            at_least=row.at_least,
        )
        for row, recovered in zip(rows, _recovered(conn, rows), strict=True)
        if row.times > recovered or row.at_least
    ]


# Index: runs_pkey. Cost: a probe for each gap and each of its days, and the runs in it.
_RECOVERED = f"""
SELECT g.n, (
    SELECT count(*) FROM runs r
    WHERE r.partition_id = g.partition_id AND r.job_id = g.job_id AND ON_DAYS(r.scheduled_at)
      AND r.scheduled_at BETWEEN g.first_at AND g.last_at AND r.created_at > g.last_at
      AND r.origin <> '{RunOrigin.SCHEDULE}' AND r.status = '{RunStatus.SUCCEEDED}')
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::timestamptz[])
     WITH ORDINALITY AS g (partition_id, job_id, first_at, last_at, n)
"""


def _recovered(conn: Connection, rows: Sequence[Any]) -> list[int]:
    """Return for each of these gaps how many of its times were run later."""
    if not rows:
        return []
    names = ("partition_id", "job_id", "first_at", "last_at")
    arguments = [array([getattr(row, name) for row in rows]) for name in names]
    counts = [0] * len(rows)
    for number, count in scan(
        driver(conn),
        lambda days: driver(conn).execute(days.bind(_RECOVERED), arguments),
        low=min(row.first_at for row in rows),
        high=max(row.last_at for row in rows),
    ):
        counts[number - 1] += count
    return counts
