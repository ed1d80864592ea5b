"""Backfills over HTTP: run the scheduled times of a past range."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta
from functools import partial
from itertools import pairwise
from math import ceil
from typing import Any
from uuid import UUID

from pydantic import Field
from sqlalchemy import Connection

from tocsin import schedules
from tocsin.errors import NotFoundError, ShardUnavailableError
from tocsin.ids import format_backfill_id, format_job_id, parse_backfill_id, partition_of
from tocsin.model import backfill as model
from tocsin.model.backfill import Again, BackfillState
from tocsin.model.duration import Document, Whole
from tocsin.model.problems import parse_job
from tocsin.model.responses import Out
from tocsin.model.status import Overlap
from tocsin.model.upstream import Period
from tocsin.schedules.budget import StepLimitError
from tocsin.schedules.local import resolve_wall
from tocsin.schedules.typed_times import absolute
from tocsin.schedules.values import instant_text
from tocsin.schedules.zones import zone_named
from tocsin.store import jobs
from tocsin.store.backfills import records
from tocsin.store.dependencies import states
from tocsin.store.jobs import Job, JobRef
from tocsin.store.jobs.past_runs import typical_duration
from tocsin.store.jobs.records import deleted_namesake
from tocsin.store.run_sql.related_runs import runs_of
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.triggers.plans import previous_time
from tocsin_api.http.bodies import ReasonBody
from tocsin_api.http.pagination import Cursor, Limit, Pager
from tocsin_api.http.query import BodyTime, Query, WriteQuery
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, invalid, serialize

MAX_LISTED_TIMES = 1000  # scheduled times in a response
_YEARS = range(1970, 9000)
_STEP_SECONDS = 0.25  # seconds until a node notices that a run has ended


class BackfillBody(Document):
    """Range of scheduled times to run. Times without an offset are in the job's time zone."""

    from_: BodyTime = Field(
        alias="from", description="First scheduled time, or the day that begins the range."
    )
    to: BodyTime | None = Field(
        None,
        description="Last scheduled time, or the last day, which is included as a whole; default: `from`.",
    )
    again: Again = Field(
        Again.NONE,
        description="Runs to repeat: `none` (only times that never ran), `failed` (also failed and cancelled "
        "runs) or `all`.",
    )
    max: Whole = Field(5, ge=1, le=100, description="Maximum concurrent runs of the backfill.")


class BackfillTimeOut(Out):
    """Scheduled time that the backfill runs."""

    nominal_time: datetime
    local_time: str = Field(description="The same time in the job's time zone.")
    status: str | None = Field(
        description="Status of its run; null if it never ran, `unknown` if it is older than the history, "
        "or a deleted job of this name has run it."
    )
    missing_upstream: list[str] = Field(
        [], description="What its period lacks of the jobs in `after`. The backfill does not wait for them."
    )


class BackfillOut(Out):
    """Backfill, or with `dryRun` what it would do."""

    backfill_id: str | None = Field(description="Null for a dry run.")
    job_id: str
    job_name: str
    state: BackfillState | None
    reason: str | None = Field(description="Reason for the pause or the cancellation.")
    from_: datetime = Field(alias="from")
    to: datetime
    again: Again
    max: int
    total: int = Field(description="Number of scheduled times to run.")
    succeeded: int
    failed: int
    cancelled: int = Field(description="Number of its runs that were cancelled.")
    running: int = Field(description="Number of its unfinished runs.")
    estimate_sec: float | None = Field(
        description="Expected remaining time; null if no run has succeeded lately."
    )
    created_at: datetime | None
    ended_at: datetime | None
    outcomes: dict[str, int] | None = Field(
        None,
        description="Only when it is started: scheduled times of the range by status, `never` without a run.",
    )
    times: list[BackfillTimeOut] | None = Field(
        None, description=f"Only when it is started: the first {MAX_LISTED_TIMES} times to run."
    )


class BackfillPage(Out):
    """Page of backfills."""

    items: list[BackfillOut]
    next_cursor: str | None


class BackfillQuery(Query):
    """Filter of the list of backfills."""

    job: str | None = Field(
        None, max_length=200, description="Backfills of this job: `job_…` or `name:<name>`."
    )
    limit: Limit
    cursor: Cursor


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    """Selection of a request: the job with the scheduled times to run."""

    job: Job
    schedule: schedules.Schedule
    request: records.Request
    selection: model.Selection
    statuses: dict[datetime, str]
    typical: timedelta | None


def start(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/backfills"""
    ref = call.job
    body = call.body
    plan = call.transaction(ref.partition, lambda conn: _plan(conn, call, body))
    planned = _plan_view(plan, _missing_upstream(call, plan))
    if call.query_as(WriteQuery).dry_run:
        return as_json(planned)

    def work(conn: Connection) -> ApiResponse:
        backfill_id = records.create(conn, ref, plan.job, plan.request)
        row = records.get(conn, backfill_id, call.namespace)
        location = f"/v1/backfills/{format_backfill_id(backfill_id)}"
        return as_json(planned | _view(row, plan.typical, plan.job), 201, {"location": location})

    return call.idempotent(ref.partition, work)


def _plan(conn: Connection, call: Call, body: BackfillBody) -> _Plan:
    """Select the times of the request. Raises InvalidError."""
    job = jobs.get(conn, call.job)
    schedule = parse_job(job.document).schedule
    if schedule is None:
        raise invalid(
            "#",
            "no_schedule",
            f"{job.name} has no schedule, so it has no times",
            f"run one day at a time: tocsin job run {job.name} --for DAY",
        )
    now = database_now(conn)
    begin, last = _range(schedule, body, now)
    times = model.times_in(schedule, begin - timedelta(microseconds=1), last, model.MAX_TIMES + 1)
    if not times:
        fix = _empty_range_fix(schedule, begin, last, now)
        raise invalid("#/from", "no_time", f"{job.name} has no scheduled time in this range", fix)
    if len(times) > model.MAX_TIMES:
        detail = f"the range has more than {model.MAX_TIMES:,} scheduled times"
        raise invalid(
            "#/to",
            "too_many",
            detail,
            f"end it at {instant_text(times[-2])}, and start another one afterwards",
        )
    statuses = _statuses(conn, call, job, times, now - call.retention)
    selection = model.select(times, statuses, body.again)
    request = records.Request(
        start=begin, end=last, again=body.again, most=body.max, total=len(selection.to_run)
    )
    return _Plan(
        job=job,
        schedule=schedule,
        request=request,
        selection=selection,
        statuses=statuses,
        typical=typical_duration(conn, job.job_id),
    )


def _statuses(
    conn: Connection, call: Call, job: Job, times: list[datetime], oldest: datetime
) -> dict[datetime, str]:
    """Return the statuses of the times that have a run, are excluded, or may have run."""
    runs = runs_of(driver(conn), job.job_id, times)
    excluded = records.excluded(conn, job, times[0], times[-1])
    statuses = model.without({at: run.status for at, run in runs.items()}, times, excluded)
    before = [at for at in times if at < job.created_at]
    earlier = deleted_namesake(conn, replace(call.job, name=job.name)) if before else None
    of_earlier = runs_of(driver(conn), earlier.job_id, before) if earlier else {}
    return {at: "unknown" for at in times if at < oldest or at in of_earlier} | statuses


def _missing_upstream(call: Call, plan: _Plan) -> dict[datetime, list[str]]:
    """Return what the upstream jobs lack for each time that the response lists."""
    after = parse_job(plan.job.document).after
    times = plan.selection.to_run[:MAX_LISTED_TIMES]
    missing: dict[datetime, list[str]] = {at: [] for at in times}
    if after is None or not times:
        return missing
    before = {at: previous for previous, at in pairwise(plan.selection.times)}
    periods = [Period(before.get(at) or previous_time(plan.schedule, at), at) for at in times]
    for name in after.jobs:
        try:
            of_job = states.read(call.settings.shards, call.namespace, name, periods)
        except ShardUnavailableError, StepLimitError:  # a warning must not prevent the backfill
            missing[times[0]].append(f"{name} could not be checked")
            continue
        for period, state in of_job.items():
            missing[period.until] += filter(None, [state.missing(any_outcome=after.when == "ended")])
    return missing


def _empty_range_fix(schedule: schedules.Schedule, begin: datetime, last: datetime, now: datetime) -> str:
    """Return the fix for a range without a scheduled time."""
    stop = schedules.next_stop(schedule, begin - timedelta(microseconds=1))
    if stop and stop <= last and (excluded := schedules.excluded_times(schedule, stop, 1)):
        moved = f"; its run is at {instant_text(excluded.moved_to)}" if excluded.moved_to else ""
        return f"the schedule excludes {excluded.reason}{moved}"
    following = schedules.next_after(schedule, last)
    return (
        f"the next one is {instant_text(following)}"
        if following and following <= now
        else "choose an earlier range"
    )


def _range(schedule: schedules.Schedule, body: BackfillBody, now: datetime) -> tuple[datetime, datetime]:
    """Return the first and the last instant of the range. Raises InvalidError."""
    start, to = (absolute(typed, schedule.time_zone, now) for typed in (body.from_, body.to or body.from_))
    for pointer, moment in (("#/from", start), ("#/to", to)):
        if moment.year not in _YEARS:
            fix = f"choose a time in the years {_YEARS[0]} to {_YEARS[-1]}"
            raise invalid(pointer, "nominal_time_range", f"the year {moment.year} is out of range", fix)
    begin = _instant(schedule, start)
    last = _instant(schedule, to)
    if not isinstance(to, datetime):
        last = _instant(schedule, to + timedelta(days=1)) - timedelta(microseconds=1)
        if _instant(schedule, to) <= now:  # of today, the times until now
            last = min(last, now)
    if last > now:
        raise invalid(
            "#/to",
            "future",
            f"{instant_text(last)} is in the future",
            f"choose a time until {instant_text(now.replace(microsecond=0))}",
        )
    if begin > last:
        raise invalid("#/to", "range", "to is before from", "exchange them")
    return begin, last


def _instant(schedule: schedules.Schedule, moment: date) -> datetime:
    """Return the instant of a time, or of the beginning of a local day."""
    if isinstance(moment, datetime) and moment.tzinfo is not None:
        return moment
    wall = moment if isinstance(moment, datetime) else datetime(moment.year, moment.month, moment.day)  # noqa: DTZ001
    return resolve_wall(zone_named(schedule.time_zone), wall, gap=None, fold=None)


def index(call: Call) -> ApiResponse:
    """GET /backfills: newest first."""
    query = call.query_as(BackfillQuery)
    pager = Pager(call, "backfills")
    job = jobs.parse_ref(query.job, call.namespace) if query.job else None
    rows = records.page(call.settings.shards, call.namespace, job, pager.position(UUID), pager.size)
    return pager.respond(BackfillPage, rows, _view, lambda row: row.backfill_id)


def read(call: Call) -> ApiResponse:
    """GET /backfills/{backfillId}"""
    backfill_id = _id(call)

    def work(conn: Connection) -> ApiResponse:
        row = records.get(conn, backfill_id, call.namespace)
        job = jobs.get(
            conn, JobRef(partition=row.partition_id, namespace=row.namespace, job_id=row.job_id), deleted=True
        )
        return as_json(_view(row, typical_duration(conn, row.job_id), job))

    return call.transaction(partition_of(backfill_id), work)


def pause(call: Call) -> ApiResponse:
    """POST /backfills/{backfillId}/pause"""
    return _set_state(call, BackfillState.PAUSED)


def resume(call: Call) -> ApiResponse:
    """POST /backfills/{backfillId}/resume"""
    return _set_state(call, BackfillState.RUNNING)


def cancel(call: Call) -> ApiResponse:
    """POST /backfills/{backfillId}/cancel"""
    return _set_state(call, BackfillState.CANCELLED)


def _set_state(call: Call, state: BackfillState) -> ApiResponse:
    backfill_id = _id(call)
    reason = call.body.reason
    partition = partition_of(backfill_id)
    row = None

    def work(conn: Connection) -> ApiResponse:
        nonlocal row
        row = records.set_state(conn, backfill_id, call.namespace, state, reason)
        return as_json(_view(row))

    response = call.idempotent(partition, work)
    if row is not None and state == BackfillState.CANCELLED:
        for keys in records.live_groups(row)[1:]:
            call.transaction(partition, partial(records.cancel_runs, keys=keys, reason=reason))
    return response


def _id(call: Call) -> UUID:
    """Return the backfill that the path names. Raises NotFoundError."""
    backfill_id = parse_backfill_id(call.path["backfill_id"])
    if backfill_id is None:
        raise NotFoundError(f"{call.path['backfill_id'][:80]!r} is not a valid backfill ID")
    return backfill_id


def _plan_view(plan: _Plan, missing: dict[datetime, list[str]]) -> Json:
    """Return what the backfill will do, with the fields of one that has not begun."""
    zone = zone_named(plan.schedule.time_zone)
    request = plan.request
    times = [
        serialize(
            BackfillTimeOut,
            nominal_time=at,
            local_time=_local_text(at, zone.offset(int(at.timestamp()))),
            status=plan.statuses.get(at),
            missing_upstream=missing[at],
        )
        for at in plan.selection.to_run[:MAX_LISTED_TIMES]
    ]
    return serialize(
        BackfillOut,
        request,
        backfill_id=None,
        job_id=format_job_id(plan.job.job_id),
        job_name=plan.job.name,
        state=None,
        reason=None,
        from_=request.start,
        to=request.end,
        max=request.most,
        succeeded=0,
        failed=0,
        cancelled=0,
        running=0,
        estimate_sec=_estimate(request.total, request.most, plan.typical, plan.job),
        created_at=None,
        ended_at=None,
        outcomes=dict(plan.selection.outcomes),
        times=times,
    )


def _local_text(at: datetime, offset: int) -> str:
    local = (at + timedelta(seconds=offset)).replace(tzinfo=None)
    sign = "-" if offset < 0 else "+"
    minutes = abs(offset) // 60
    return f"{local.isoformat()}{sign}{minutes // 60:02}:{minutes % 60:02}"


def _estimate(count: int, concurrency: int, typical: timedelta | None, job: Job | None) -> float | None:
    """Return the seconds that these runs take, of which the job's own limits may allow fewer at a time."""
    if typical is None or job is None:
        return None
    document = parse_job(job.document)
    if document.concurrency.overlap is not Overlap.ALLOW:
        concurrency = min(concurrency, document.concurrency.max)
    return round(ceil(count / concurrency) * (typical.total_seconds() + _STEP_SECONDS), 1)


def _view(row: Any, typical: timedelta | None = None, job: Job | None = None) -> Json:
    remaining = 0 if row.ended_at else max(row.total - row.succeeded - row.failed - row.cancelled, 0)
    return serialize(
        BackfillOut,
        row,
        backfill_id=format_backfill_id(row.backfill_id),
        job_id=format_job_id(row.job_id),
        from_=row.from_at,
        to=row.to_at,
        max=row.most,
        running=len(row.live),
        estimate_sec=_estimate(remaining, row.most, typical, job),
    )


OPERATIONS = (
    Operation(
        "startBackfill",
        "POST",
        "/jobs/{job_id}/backfills",
        start,
        "Run the scheduled times of a past range that never ran, or repeat them",
        tag="backfills",
        status=201,
        alternate_status=200,
        request=BackfillBody,
        query=WriteQuery,
        response=BackfillOut,
        problems=("not_found", "backfill_exists", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "listBackfills",
        "GET",
        "/backfills",
        index,
        "List backfills, newest first",
        tag="backfills",
        query=BackfillQuery,
        response=BackfillPage,
        problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "getBackfill",
        "GET",
        "/backfills/{backfill_id}",
        read,
        "Get a backfill",
        tag="backfills",
        response=BackfillOut,
        problems=("not_found",),
    ),
    Operation(
        "pauseBackfill",
        "POST",
        "/backfills/{backfill_id}/pause",
        pause,
        "Pause a backfill; its unfinished runs continue",
        tag="backfills",
        request=ReasonBody,
        response=BackfillOut,
        problems=("not_found", "backfill_final", *KEY_PROBLEMS),
        idempotent=True,
    ),
    Operation(
        "resumeBackfill",
        "POST",
        "/backfills/{backfill_id}/resume",
        resume,
        "Resume a backfill",
        tag="backfills",
        request=ReasonBody,
        response=BackfillOut,
        problems=("not_found", "backfill_final", "conflict", *KEY_PROBLEMS),
        idempotent=True,
    ),
    Operation(
        "cancelBackfill",
        "POST",
        "/backfills/{backfill_id}/cancel",
        cancel,
        "Cancel a backfill and its unfinished runs",
        tag="backfills",
        request=ReasonBody,
        response=BackfillOut,
        problems=("not_found", "backfill_final", *KEY_PROBLEMS),
        idempotent=True,
    ),
)
