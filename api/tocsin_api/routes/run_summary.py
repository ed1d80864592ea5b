"""Grouped runs over HTTP, such as the number of failed runs by reason."""

from __future__ import annotations

from datetime import date, datetime
from typing import Annotated, Any
from zoneinfo import ZoneInfo

from pydantic import Field

from tocsin.errors import ScheduleError
from tocsin.model.cause import cause_title
from tocsin.model.responses import Out
from tocsin.model.status import RunStatus
from tocsin.schedules.zones import zone_named
from tocsin.store.runs import hourly
from tocsin.store.runs import summary as groups
from tocsin.store.runs.summary import Group, JobRuns
from tocsin.store.shards.transactions import database_now
from tocsin_api.http.pagination import check_complete
from tocsin_api.http.query import BoundedInstant, CommaList, Flag
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, invalid, serialize
from tocsin_api.routes.run_search import JobFilters, RunFilters


class SummaryQuery(RunFilters):
    """Filters of `GET /runs`, and the grouping."""

    by: Annotated[list[groups.Part], CommaList] = Field(
        default_factory=lambda: ["reason"],  # type: ignore[arg-type]
        description="Comma-separated list of `cause`, `reason`, `job`, `status`, and `hour` or `day` of the "
        "scheduled time.",
    )
    zone: str = Field(
        "UTC",
        max_length=64,
        description="Time zone for grouping by `hour` or `day`.",
        examples=["Europe/Berlin"],
    )
    count_limit: int = Field(
        groups.MAX_COUNTED_RUNS,
        ge=1,
        le=groups.MAX_COUNTED_RUNS,
        description="Maximum number of runs to count in each shard; the latest are counted.",
    )
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class JobRunsOut(Out):
    """Runs of one job within a group."""

    job_name: str
    count: int
    newest_run_id: str
    newest_time: datetime


class GroupOut(Out):
    """Runs with the same values of the fields in `by`."""

    reason: str | None
    job_name: str | None = Field(description="Only with `by=job`.")
    status: RunStatus | None = Field(description="Only with `by=status`.")
    hour: datetime | None = Field(description="Only with `by=hour`.")
    day: date | None = Field(description="Only with `by=day`.")
    cause: str | None = Field(
        description="Only with `by=cause`: the reason, the host, image or name of the task, and the HTTP status, "
        "exit code or class of the exception."
    )
    title: str | None = Field(description="Only with `by=cause`: the cause in words.")
    count: int
    workflows: int = Field(description="Number of workflows among the runs.")
    jobs: int = Field(description="Number of distinct jobs.")
    job_names: list[str] = Field(description=f"Names of at most {groups.MAX_NAMED_JOBS} of the jobs.")
    top_jobs: list[JobRunsOut] = Field(description="The same jobs, those with the most runs first.")
    oldest_run_id: str
    oldest_time: datetime
    newest_run_id: str
    newest_time: datetime
    error: str | None = Field(description="Error of the newest run.")


class GroupPage(Out):
    """Groups of runs, largest first."""

    items: list[GroupOut] = Field(description=f"At most {groups.MAX_GROUPS} groups.")
    count: int = Field(description="Number of runs in all groups.")
    complete: bool = Field(description="Whether all runs were counted; see `countLimit`.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


class HoursQuery(JobFilters):
    """Filters of jobs, and a number of hours."""

    from_: BoundedInstant | None = Field(
        None, alias="from", description="Start of the first hour; default: `hours` before now."
    )
    hours: int = Field(24, ge=1, le=31 * 24, description="Number of hours.")
    partial: Flag = Field(
        False, description="Return a partial result if shards are unreachable, and name these shards."
    )


class RunHourOut(Out):
    """Runs that were scheduled in an hour."""

    time: datetime
    counts: dict[str, int] = Field(description="Number of runs by status.")


class RunHourPage(Out):
    """Hours in chronological order."""

    items: list[RunHourOut] = Field(description="Empty if the runs are too many to count.")
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def hours(call: Call) -> ApiResponse:
    """GET /runs/hours"""
    query = call.query_as(HoursQuery)
    span = query.hours * hourly.HOUR
    start = query.from_ or call.first_shard(database_now) - span
    result = hourly.count(call.settings.shards, query.job_filter(call.namespace), start, start + span)
    incomplete = check_complete(result.missing, partial=query.partial)
    items = []
    if result.counts is not None:
        items = [
            serialize(RunHourOut, time=start + hour * hourly.HOUR, counts={}) for hour in range(query.hours)
        ]
        for (hour, status), count in result.counts.items():
            items[min(hour, query.hours - 1)]["counts"][status] = count
    return as_json(serialize(RunHourPage, items=items, **incomplete))


def summary(call: Call) -> ApiResponse:
    """GET /runs/summary"""
    query = call.query_as(SummaryQuery)
    result = groups.grouped(
        call.settings.shards,
        query.job_filter(call.namespace),
        query.run_filter(call),
        query.by,
        _zone(query.zone),
        most=query.count_limit,
    )
    incomplete = check_complete(result.missing, partial=query.partial)
    items = [_view(group, by_job="job" in query.by) for group in result.groups]
    return as_json(serialize(GroupPage, result, items=items, **incomplete))


def _zone(name: str) -> ZoneInfo:
    """Return a time zone. Raises InvalidError."""
    try:
        zone_named(name)
    except ScheduleError as error:
        raise invalid("?zone", error.code, error.detail, error.fix) from None
    return ZoneInfo(name)


def _view(group: Group, *, by_job: bool) -> Json:
    top_jobs = [serialize(JobRunsOut, job, job_name=job.name, **_newest(job)) for job in group.top_jobs]
    return serialize(
        GroupOut,
        group,
        job_name=group.top_jobs[0].name if by_job else None,
        jobs=group.job_count,
        job_names=sorted(job.name for job in group.top_jobs),
        top_jobs=top_jobs,
        oldest_run_id=str(group.oldest),
        oldest_time=group.oldest.scheduled_at,
        title=group.cause and cause_title(group.cause),
        **_newest(group),
    )


def _newest(group: Group | JobRuns) -> dict[str, Any]:
    return {"newest_run_id": str(group.newest), "newest_time": group.newest.scheduled_at}


OPERATIONS = (
    Operation(
        "summarizeRuns",
        "GET",
        "/runs/summary",
        summary,
        "Count runs by cause, job or hour",
        tag="runs",
        query=SummaryQuery,
        response=GroupPage,
    ),
    Operation(
        "countRunsByHour",
        "GET",
        "/runs/hours",
        hours,
        "Count the runs of each hour by status",
        tag="runs",
        query=HoursQuery,
        response=RunHourPage,
    ),
)
