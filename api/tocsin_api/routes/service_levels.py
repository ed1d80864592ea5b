"""Service levels over HTTP: counts of each job, and breaches."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any, Literal

from pydantic import Field

from tocsin.clock import from_micros, now, to_micros
from tocsin.ids import format_job_id, parse_job_id, parse_run_id, run_id
from tocsin.model.responses import Out
from tocsin.store.jobs import JobRef, cursors, parse_ref
from tocsin.store.service_levels import reading
from tocsin.store.service_levels.reading import BreachPosition, DayPosition, LevelFilter
from tocsin.store.shards.merged_lists import MissingShard
from tocsin_api.http.operation import Operation
from tocsin_api.http.pagination import Cursor, Limit, page, uuid_of
from tocsin_api.http.query import InnerInstant, Query, QueryInstant
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, instant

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
    to: InnerInstant | None = Field(None, description="Last day, in UTC; default: today.")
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
    filters = query.model_dump(mode="json", exclude={"limit", "cursor"}) | {"list": "levels"}
    after = None if query.cursor is None else _day_position(cursors.decode(query.cursor, filters))
    end = query.to or now()
    days = ((query.from_ or end - _PERIOD).date(), end.date())
    rows, missing = reading.totals(call.settings.shards, _filter(call, query), days, after, query.limit + 1)
    _complete(missing)
    cursor = None
    if len(rows) > query.limit:
        last = rows[query.limit - 1]
        cursor = cursors.encode(f"{last.job_id.hex}.{last.level}", filters)
    return page(call, [_level(row) for row in rows[: query.limit]], cursor)


def breaches(call: Call) -> ApiResponse:
    """GET /breaches"""
    query = call.query_as(BreachQuery)
    filters = query.model_dump(mode="json", exclude={"limit", "cursor"}) | {"list": "breaches"}
    before = None if query.cursor is None else _breach_position(cursors.decode(query.cursor, filters))
    rows, missing = reading.newest_breaches(
        call.settings.shards, _filter(call, query), (query.from_, query.to), before, query.limit + 1
    )
    _complete(missing)
    cursor = None
    if len(rows) > query.limit:
        at, job_id, scheduled_at, level = reading.position_of(rows[query.limit - 1])
        cursor = cursors.encode(f"{to_micros(at)}.{run_id(job_id, scheduled_at)}.{level}", filters)
    return page(call, [_breach(row) for row in rows[: query.limit]], cursor)


def _filter(call: Call, query: LevelQuery | BreachQuery) -> LevelFilter:
    return LevelFilter(namespace=call.namespace, owner=query.owner, job=_job(query.job, call.namespace))


def _job(text: str | None, namespace: str) -> JobRef | None:
    if text is None:
        return None
    return parse_ref(text if parse_job_id(text) or text.startswith("name:") else f"name:{text}", namespace)


def _complete(missing: list[MissingShard]) -> None:
    if missing:
        raise ApiError("shard_unavailable", missing[0].detail)


def _day_position(text: str) -> DayPosition:
    job, _, level = text.partition(".")
    return uuid_of(job), level


def _breach_position(text: str) -> BreachPosition:
    micros, _, rest = text.partition(".")
    run, _, level = rest.partition(".")
    key = parse_run_id(run)
    if key is None or not micros.isdecimal() or len(micros) > 17:
        raise ApiError("bad_cursor", "this is not a valid cursor")
    return from_micros(int(micros)), key.job_id, key.scheduled_at, level


def _level(row: Any) -> dict[str, Any]:
    return {
        "jobId": format_job_id(row.job_id),
        "jobName": row.name,
        "owner": row.owner,
        "level": row.level,
        "checked": int(row.checked),
        "breached": int(row.breached),
        "excused": int(row.excused),
    }


def _breach(row: Any) -> dict[str, Any]:
    return {
        "jobId": format_job_id(row.job_id),
        "jobName": row.name,
        "owner": row.owner,
        "level": row.level,
        "runId": run_id(row.job_id, row.scheduled_at),
        "nominalTime": instant(row.scheduled_at),
        "lastTime": instant(row.last_at),
        "count": row._mapping["count"],
        "deadline": instant(row.deadline_at),
        "detectedAt": instant(row.created_at),
        "cause": row.cause,
        "recoveredAt": instant(row.recovered_at),
    }


OPERATIONS = (
    Operation(
        "listServiceLevels", "GET", "/service-levels", levels, "Count kept and missed service levels by job",
        tag="schedules", query=LevelQuery, response=LevelPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "listBreaches", "GET", "/breaches", breaches, "List scheduled times that missed a service level",
        tag="schedules", query=BreachQuery, response=BreachPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
)  # fmt: skip
