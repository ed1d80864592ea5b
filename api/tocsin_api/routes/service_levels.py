"""Service levels over HTTP: counts of each job, and breaches."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any, Literal
from uuid import UUID

from pydantic import Field

from tocsin.clock import now
from tocsin.ids import RunKey, format_job_id, run_id
from tocsin.model.responses import Out
from tocsin.store.service_levels import reading
from tocsin.store.service_levels.reading import LevelFilter
from tocsin.store.shards.merged_lists import MissingShard
from tocsin_api.http.pagination import Cursor, Limit, Pager
from tocsin_api.http.query import BoundedInstant, Flag, Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, Json, serialize

_PERIOD = timedelta(days=30)
Level = Literal["start", "succeed"]
_LEVEL = "`start` for `startWithin`, `succeed` for `succeedWithin`."


class LevelQuery(Query):
    """Filters of the service levels."""

    owner: str | None = Field(None, max_length=128, description="Jobs of this owner.")
    job: str | None = Field(None, max_length=160, description="Name or ID of a job.")
    from_: QueryInstant | None = Field(
        None, alias="from", description="First day, in UTC; default: 30 days before the last one."
    )
    to: BoundedInstant | None = Field(None, description="Last day, in UTC; default: today.")
    limit: Limit
    cursor: Cursor


class LevelOut(Out):
    """Counts of a job's scheduled times for one of its service levels."""

    job_id: str
    job_name: str
    owner: str
    level: Level = Field(description=_LEVEL)
    checked: int = Field(description="Scheduled times that count.")
    breached: int = Field(description="Those that missed the level.")
    excused: int = Field(
        description="Scheduled times that do not count, because of a pause, an excluded day or maintenance."
    )


class LevelPage(Out):
    """Page of service levels, newest jobs first."""

    items: list[LevelOut]
    next_cursor: str | None


class BreachQuery(Query):
    """Filters of the breaches."""

    owner: str | None = Field(None, max_length=128, description="Jobs of this owner.")
    job: str | None = Field(None, max_length=160, description="Name or ID of a job.")
    from_: QueryInstant | None = Field(None, alias="from", description="Scheduled at or after this time.")
    to: QueryInstant | None = Field(None, description="Scheduled before this time.")
    open: Flag = Field(
        False, description="Only breaches that have not recovered, and whose run has not ended."
    )
    limit: Limit
    cursor: Cursor


class BreachOut(Out):
    """Scheduled time that missed a service level, or several that an outage skipped together."""

    job_id: str
    job_name: str
    owner: str
    level: Level = Field(description=_LEVEL)
    run_id: str = Field(description="ID of the run for this time; the run may not exist.")
    nominal_time: datetime
    last_time: datetime
    count: int = Field(description="Number of scheduled times from `nominalTime` to `lastTime`.")
    deadline: datetime = Field(description="Time at which the run had to have started or succeeded.")
    detected_at: datetime
    cause: str = Field(
        description="`late_node`, `late_worker`, `missed`, `running`, `retrying`, or the reason of the run: "
        "`overlap`, `limit`, `http_status`, `timeout` …"
    )
    recovered_at: datetime | None = Field(description="Time at which the run started or succeeded after all.")


class BreachPage(Out):
    """Page of breaches, latest first."""

    items: list[BreachOut]
    next_cursor: str | None


def levels(call: Call) -> ApiResponse:
    """GET /service-levels"""
    query = call.query_as(LevelQuery)
    pager = Pager(call, "levels")
    after = pager.position(UUID, str)
    end = query.to or now()
    days = ((query.from_ or end - _PERIOD).date(), end.date())
    rows, missing = reading.totals(call.settings.shards, _filter(call, query), days, after, pager.size)
    _check_complete(missing)
    return pager.respond(LevelPage, rows, _level_view, lambda row: (row.job_id, row.level))


def breaches(call: Call) -> ApiResponse:
    """GET /breaches"""
    query = call.query_as(BreachQuery)
    pager = Pager(call, "breaches")
    if before := pager.position(datetime, RunKey, str):
        at, key, level = before
        before = at, key.job_id, key.scheduled_at, level
    rows, missing = reading.newest_breaches(
        call.settings.shards,
        _filter(call, query),
        (query.from_, query.to),
        before,
        pager.size,
        is_open=query.open,
    )
    _check_complete(missing)
    return pager.respond(BreachPage, rows, _breach_view, _breach_key)


def _breach_key(row: Any) -> tuple[datetime, str, str]:
    at, job_id, scheduled_at, level = reading.position_of(row)
    return at, run_id(job_id, scheduled_at), level


def _filter(call: Call, query: LevelQuery | BreachQuery) -> LevelFilter:
    return LevelFilter(namespace=call.namespace, owner=query.owner, job=call.job_named(query.job))


def _check_complete(missing: list[MissingShard]) -> None:
    if missing:
        raise ApiError("shard_unavailable", missing[0].detail)


def _level_view(row: Any) -> Json:
    counts = {name: int(getattr(row, name)) for name in ("checked", "breached", "excused")}
    return serialize(LevelOut, row, job_id=format_job_id(row.job_id), job_name=row.name, **counts)


def _breach_view(row: Any) -> Json:
    return serialize(
        BreachOut,
        row,
        job_id=format_job_id(row.job_id),
        job_name=row.name,
        run_id=run_id(row.job_id, row.scheduled_at),
        nominal_time=row.scheduled_at,
        last_time=row.last_at,
        count=row._mapping["count"],
        deadline=row.deadline_at,
        detected_at=row.created_at,
    )


OPERATIONS = (
    Operation(
        "listServiceLevels",
        "GET",
        "/service-levels",
        levels,
        "Count kept and missed service levels by job",
        tag="schedules",
        query=LevelQuery,
        response=LevelPage,
        problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "listBreaches",
        "GET",
        "/breaches",
        breaches,
        "List scheduled times that missed a service level",
        tag="schedules",
        query=BreachQuery,
        response=BreachPage,
        problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
)
