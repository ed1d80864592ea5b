"""Scheduled time that a caller means by a day or a local time, and warnings about the time that a run gets."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from typing import NamedTuple

from sqlalchemy import Connection, select

from tocsin import schedules
from tocsin.errors import Problem, ScheduleError
from tocsin.model.backfill import again_command
from tocsin.model.problems import parse_job
from tocsin.model.status import RunOrigin, RunStatus
from tocsin.model.tasks.time_variables import VARIABLE
from tocsin.schedules.local import first_moment, resolve_wall
from tocsin.schedules.typed_times import TypedTime, absolute
from tocsin.schedules.values import instant_text
from tocsin.schedules.zones import zone_named
from tocsin.store.jobs import Job
from tocsin.store.runs.manual import task_time
from tocsin.store.runs.reading import Run
from tocsin.store.scheduled_times import occurrences
from tocsin.store.schema.tables import jobs
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.responses import invalid

_YEARS = range(1970, 9000)


class RequestedTime(NamedTuple):
    """Resolved time; the fields are those of `Facts`."""

    at: datetime
    skipped_wall: datetime | None = None
    empty_day: date | None = None


def requested_time(conn: Connection, job: Job, time: TypedTime | None, pointer: str) -> RequestedTime:
    """Return the instant of a time, a day's first scheduled time, or the last due one. Raises InvalidError."""
    if time is None:
        return RequestedTime(occurrences.default_time(conn, job, database_now(conn)))
    schedule = parse_job(job.document).schedule
    zone = zone_named("UTC" if schedule is None else schedule.time_zone)
    time = absolute(time, zone.name, database_now(conn))
    if time.year not in _YEARS:
        detail = f"the year {time.year} is out of range"
        fix = f"choose a time in the years {_YEARS[0]} to {_YEARS[-1]}"
        raise invalid(pointer, "nominal_time_range", detail, fix)
    if not isinstance(time, datetime):
        start = first_moment(zone.name, time)
        end = first_moment(zone.name, time + timedelta(days=1))
        first = occurrences.first_time(conn, job, start, end)
        return RequestedTime(first) if first else RequestedTime(start, empty_day=time)
    if time.tzinfo is not None:
        return RequestedTime(time)
    try:
        return RequestedTime(resolve_wall(zone, time, gap=schedules.Gap.SKIP, fold=None))
    except ScheduleError:  # the clock skipped this time
        return RequestedTime(resolve_wall(zone, time, gap=None, fold=None), skipped_wall=time)


def early_run(conn: Connection, job: Job, at: datetime) -> list[Problem]:
    """Return a warning if a manual run takes the place of a coming scheduled one."""
    if at <= database_now(conn) or occurrences.first_time(conn, job, at, at + timedelta(seconds=1)) != at:
        return []
    detail = "this run starts now, and replaces the scheduled run of that time"
    return [
        Problem(
            pointer="#/nominalTime",
            code="early_run",
            detail=detail,
            fix=f"if both are needed, run it again at that time: {again_command(job.name, at)}",
        )
    ]


def changed_outcome(job: Job, at: datetime) -> list[Problem]:
    """Return the warning for a changed task of a scheduled job, since a trial would pass for the work of its time."""
    if job.document["schedule"] is None:
        return []
    detail = f"the run with these changes counts as the outcome of {instant_text(at)}"
    fix = f"if it is only a trial, run the job's own task afterwards: {again_command(job.name, at)}"
    return [Problem(pointer="#/task", code="changed_outcome", detail=detail, fix=fix)]


def retry_warnings(conn: Connection, repeated: Run, keeps_time: bool | None) -> list[Problem]:
    """Return a warning if a retry may be meant to repair the time of a run, which a retry does not."""
    row = repeated.row
    time = task_time(repeated.row)
    has_named_time = row.origin == RunOrigin.SCHEDULE or abs(time - row.created_at) >= timedelta(seconds=1)
    if keeps_time is None and (has_named_time or _uses_time(conn, repeated)):
        code = "time_not_kept"
        detail = f"the new run has the present time as its scheduled time, not {instant_text(time)}"
    elif keeps_time and has_named_time and row.status != RunStatus.SUCCEEDED:
        code = "time_not_repaired"
        detail = (
            f"the new run does not change the outcome of {instant_text(time)} for `after` and service levels"
        )
    else:
        return []
    fix = f"to repeat the work of that time: {again_command(repeated.job_name, time)}"
    return [Problem(pointer="#/keepTime", code=code, detail=detail, fix=fix)]


def _uses_time(conn: Connection, run: Run) -> bool:
    of_job = jobs.c.partition_id == run.key.partition, jobs.c.job_id == run.key.job_id
    task = str(conn.scalar(select(jobs.c.definition["task"]).where(*of_job)))
    return bool(VARIABLE.search(task)) or "TOCSIN_NOMINAL_TIME" in task or "TOCSIN_NOMINAL_DATE" in task
