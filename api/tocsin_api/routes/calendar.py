"""Scheduled times of all jobs of a team, over HTTP."""

from __future__ import annotations

from datetime import datetime, timedelta
from math import ceil
from typing import Any

from pydantic import Field

from tocsin.errors import InvalidError, Problem
from tocsin.ids import format_job_id
from tocsin.model.responses import Out
from tocsin.store.shards.transactions import database_now
from tocsin.store.triggers import calendar
from tocsin_api.http.operation import Operation
from tocsin_api.http.pagination import PARTIAL
from tocsin_api.http.query import Flag, InnerInstant, Query
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, instant

MAX_HOURS = 31 * 24


class CalendarQuery(Query):
    """Time span of the calendar."""

    from_: InnerInstant | None = Field(
        None, alias="from", description="Start of the first hour; default: now."
    )
    to: InnerInstant | None = Field(None, description="End of the last hour; default: a day after `from`.")
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class HourOut(Out):
    """Scheduled and missed times in an hour."""

    time: datetime
    scheduled: int = Field(description="Number of upcoming scheduled times.")
    missed: int = Field(description="Number of scheduled times that were not run.")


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


def occurrences(call: Call) -> ApiResponse:
    """GET /occurrences"""
    query = call.query_as(CalendarQuery)
    now = call.first_shard(database_now)
    start = query.from_ or now
    end = query.to or start + timedelta(days=1)
    hours = ceil((end - start) / calendar.HOUR)
    if not 0 < hours <= MAX_HOURS:
        raise InvalidError([_TOO_LONG])
    result = calendar.read(call.settings.shards, call.namespace, start, hours, now)
    if result.missing and not query.partial:
        raise ApiError("shard_unavailable", result.missing[0].detail, fix=PARTIAL)
    missed = [0] * hours
    for gap in result.missed:
        missed[max(0, (gap.last - start) // calendar.HOUR)] += gap.count
    body: dict[str, Any] = {
        "items": [
            {"time": instant(start + hour * calendar.HOUR), "scheduled": count, "missed": missed[hour]}
            for hour, count in enumerate(result.hours)
        ],
        "missed": [_missed(gap) for gap in result.missed[:100]],
        "next": [
            {"jobId": format_job_id(job.job_id), "jobName": job.job_name, "time": instant(job.at)}
            for job in result.coming
        ],
        "complete": result.complete,
    }
    if query.partial:
        body["incomplete"] = {part.shard: part.detail for part in result.missing}
    return as_json(body)


_TOO_LONG = Problem(
    pointer="?to",
    code="span",
    detail="the time span must be longer than 0 and at most 31 days",
    fix="change `from` or `to`",
)


def _missed(gap: calendar.MissedTimes) -> dict[str, Any]:
    return {
        "jobId": format_job_id(gap.job_id),
        "jobName": gap.job_name,
        "firstTime": instant(gap.first),
        "lastTime": instant(gap.last),
        "count": gap.count,
        "atLeast": gap.at_least,
    }


OPERATIONS = (
    Operation(
        "getCalendar", "GET", "/occurrences", occurrences, "Count the scheduled times of all jobs by hour",
        tag="schedules", query=CalendarQuery, response=CalendarOut,
    ),
)  # fmt: skip
