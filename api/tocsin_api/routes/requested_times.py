"""Scheduled time that a caller means by a day or a local time."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from typing import NamedTuple

from sqlalchemy import Connection

from tocsin import schedules
from tocsin.errors import Problem, ScheduleError
from tocsin.model.problems import parse_job
from tocsin.schedules.local import first_moment, resolve_wall
from tocsin.schedules.typed_times import TypedTime, absolute
from tocsin.schedules.zones import zone_named
from tocsin.store.jobs import Job
from tocsin.store.scheduled_times import occurrences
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
        start, end = first_moment(zone.name, time), first_moment(zone.name, time + timedelta(days=1))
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
            fix="if both are needed, repeat it then with `tocsin run retry RUN --keep-time`",
        )
    ]
