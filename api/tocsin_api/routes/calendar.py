"""Scheduled times of all jobs of a team, over HTTP."""

from __future__ import annotations

from datetime import datetime, timedelta
from math import ceil

from pydantic import Field

from tocsin.ids import format_job_id
from tocsin.model.responses import Out
from tocsin.store.scheduled_times import calendar, due_jobs, run_counts
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.query import BoundedInstant, Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, invalid, serialize

MAX_HOURS = 31 * 24


class CalendarSpanQuery(Query):
    """Time span of the calendar."""

    from_: BoundedInstant | None = Field(
        None, alias="from", description="Start of the first hour; default: now."
    )
    to: BoundedInstant | None = Field(None, description="End of the last hour; default: a day after `from`.")
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class CalendarQuery(CalendarSpanQuery):
    """Time span and content of the calendar."""

    runs: Flag = Field(False, description="Also count the runs of past hours.")


class HourOut(Out):
    """Scheduled and missed times in an hour."""

    time: datetime
    scheduled: int = Field(description="Number of upcoming scheduled times.")
    missed: int = Field(description="Number of scheduled times that were not run.")
    runs: int | None = Field(
        None, description="Only with `runs`: number of runs until now; null if there are too many to count."
    )


class MissedOut(Out):
    """Scheduled times of a job that were not run."""

    job_id: str
    job_name: str
    first_time: datetime
    last_time: datetime
    count: int
    at_least: bool


class ComingOut(Out):
    """Next scheduled time of a job."""

    job_id: str
    job_name: str
    time: datetime


class CalendarOut(Out):
    """Scheduled times of all jobs of a team."""

    items: list[HourOut] = Field(description="Hours, starting at `from`.")
    missed: list[MissedOut] = Field(description="Latest first.")
    next: list[ComingOut] = Field(description="Next scheduled times from now on; not a complete list.")
    complete: bool = Field(description="Whether all jobs and times were counted.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


class DueJobOut(ComingOut):
    """Job with its first scheduled time in a span."""

    owner: str
    count: int = Field(description="Number of its scheduled times in the span.")


class DueJobsOut(Out):
    """Jobs that are due in a time span."""

    items: list[DueJobOut] = Field(description=f"At most {due_jobs.MAX_LISTED_JOBS} jobs, earliest first.")
    jobs: int = Field(description="Number of due jobs, including those that are not listed.")
    complete: bool = Field(description="Whether all jobs and times were counted.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def _span(query: CalendarSpanQuery, now: datetime) -> tuple[datetime, datetime, int]:
    """Return the start, the end and the number of hours. Raises InvalidError."""
    start = query.from_ or now
    end = query.to or start + timedelta(days=1)
    hours = ceil((end - start) / calendar.HOUR)
    if not 0 < hours <= MAX_HOURS:
        raise invalid(
            "?to", "span", "the time span must be longer than 0 and at most 31 days", "change `from` or `to`"
        )
    return start, end, hours


def occurrences(call: Call) -> ApiResponse:
    """GET /occurrences"""
    query = call.query_as(CalendarQuery)
    shards = call.settings.shards
    now = call.first_shard(database_now)
    start, _, hours = _span(query, now)
    result = calendar.read(shards, call.namespace, start, hours, now)
    runs, missing = run_counts.by_hour(shards, call.namespace, start, hours, now) if query.runs else ([], [])
    incomplete = check_complete([*result.missing, *missing], partial=query.partial)
    missed = [0] * hours
    for gap in result.missed:
        missed[max(0, (gap.last - start) // calendar.HOUR)] += gap.count
    items = [
        serialize(
            HourOut,
            time=start + hour * calendar.HOUR,
            scheduled=count,
            missed=missed[hour],
            **({"runs": runs[hour]} if runs else {}),
        )
        for hour, count in enumerate(result.hours)
    ]
    gaps = [
        serialize(MissedOut, gap, job_id=format_job_id(gap.job_id), first_time=gap.first, last_time=gap.last)
        for gap in result.missed[:100]
    ]
    coming = [
        serialize(ComingOut, job, job_id=format_job_id(job.job_id), time=job.at) for job in result.coming
    ]
    return as_json(serialize(CalendarOut, result, items=items, missed=gaps, next=coming, **incomplete))


def due(call: Call) -> ApiResponse:
    """GET /occurrences/jobs"""
    query = call.query_as(CalendarSpanQuery)
    now = call.first_shard(database_now)
    start, end, _ = _span(query, now)
    result = due_jobs.read(call.settings.shards, call.namespace, max(start, now), end)
    incomplete = check_complete(result.missing, partial=query.partial)
    items = [serialize(DueJobOut, job, job_id=format_job_id(job.job_id), time=job.at) for job in result.items]
    return as_json(serialize(DueJobsOut, result, items=items, **incomplete))


OPERATIONS = (
    Operation(
        "getCalendar",
        "GET",
        "/occurrences",
        occurrences,
        "Count the scheduled times of all jobs by hour",
        tag="schedules",
        query=CalendarQuery,
        response=CalendarOut,
    ),
    Operation(
        "listDueJobs",
        "GET",
        "/occurrences/jobs",
        due,
        "List the jobs with upcoming times in a time span",
        tag="schedules",
        query=CalendarSpanQuery,
        response=DueJobsOut,
    ),
)
