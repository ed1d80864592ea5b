"""Handlers that start, retry, cancel, read and list runs."""

from __future__ import annotations

import base64
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Annotated, Any, Literal
from uuid import UUID

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import Problem, TocsinError
from tocsin.ids import RunKey, format_job_id, parse_run_id, run_id
from tocsin.model.account import LATE, account_of
from tocsin.model.duration import Document, Flag
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.model.responses import AttemptOut, DelayOut, Out, OutputOut, RunOut, WorkflowPartOut
from tocsin.model.status import Reason, RunOrigin, RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store import jobs
from tocsin.store.backfills import single_time
from tocsin.store.dependencies import states
from tocsin.store.jobs import workflow_id_locks
from tocsin.store.runs import cancellation, manual, reading
from tocsin.store.runs.output import Output
from tocsin.store.runs.reading import Attempt, Run
from tocsin.store.scheduled_times import occurrences as store
from tocsin.store.scheduled_times.occurrences import Occurrence
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.workflows import messages
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.http.bodies import ReasonBody
from tocsin_api.http.pagination import Cursor, Limit, Pager
from tocsin_api.http.query import BodyTime, CommaList, Query, QueryInstant, WaitQuery
from tocsin_api.http.request import KEY_PROBLEMS, REPLAYED, Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, encode, invalid, serialize
from tocsin_api.routes.job_checks import check_secrets, check_task, excluded_now
from tocsin_api.routes.requested_times import changed_outcome, early_run, requested_time, retry_warnings

_DAY = timedelta(days=1)


class RunQuery(Query):
    """Filters of a job's runs; runs must match all of them."""

    status: Annotated[list[RunStatus], CommaList] = Field(
        default_factory=list, description="Comma-separated list of statuses."
    )
    origin: Annotated[list[RunOrigin], CommaList] = Field(
        default_factory=list, description="Comma-separated list of `schedule`, `manual`, `rerun`."
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Scheduled at or after this time.")
    to: QueryInstant | None = Field(None, description="Scheduled before this time.")
    limit: Limit
    cursor: Cursor


class SpanQuery(Query):
    """Range of scheduled times; default: from a day ago to a day ahead."""

    from_: QueryInstant | None = Field(None, alias="from", description="Start of the range.")
    to: QueryInstant | None = Field(None, description="End of the range.")
    limit: Limit


KEEP_TIME = (
    "true: the task of a retry gets the scheduled time of the repeated run. false: it gets the present time, "
    "which is the default, with a warning. Neither changes the outcome of that time; `again` of a manual run does."
)


class RetryBody(Document):
    """Changes of a repeated run."""

    keep_time: Flag | None = Field(None, description=KEEP_TIME)
    task: dict[str, Any] | None = Field(
        None,
        description="Merge patch (RFC 7396) of the task, for the new run only.",
        examples=[{"http": {"json": {"amount": 5}}}],
    )


class RunBody(Document):
    """Manual run to start."""

    nominal_time: BodyTime | None = Field(
        None,
        description="Scheduled time of the run, or a date for the first one of that day; without an offset, in the "
        "job's time zone. Default: now.",
    )
    again: Flag = Field(False, description="Run `nominalTime` even if it has run before.")
    task: dict[str, Any] | None = Field(
        None,
        description="Merge patch (RFC 7396) of the job's task, for this run only.",
        examples=[{"http": {"json": {"amount": 5}}}],
    )


class RunPage(Out):
    """Page of runs."""

    items: list[RunOut]
    next_cursor: str | None


class OccurrenceOut(Out):
    """Past or upcoming scheduled time with its outcome."""

    nominal_time: datetime
    outcome: Literal["run", "gap", "pending", "predicted"]
    run_id: str | None = None
    status: RunStatus | None = None
    reason: str | None = None
    last_time: datetime | None = Field(None, description="Last scheduled time of a gap.")
    count: int | None = Field(None, description="Number of scheduled times in a gap.")
    at_least: bool | None = None


class OccurrencePage(Out):
    """Occurrences in chronological order."""

    items: list[OccurrenceOut]
    truncated: bool = Field(description="Whether the list was truncated at the limit.")


def key_fields(key: RunKey) -> dict[str, Any]:
    """Return the fields that identify a run in responses."""
    return {"run_id": str(key), "job_id": format_job_id(key.job_id), "nominal_time": key.scheduled_at}


def run_view(run: Run, model: type[RunOut] = RunOut, **fields: Any) -> Json:
    """Return a run without its output; `fields` are those that only some operations return."""
    row = run.row
    started_at = row.started_at
    finished_at = row.finished_at
    is_backfill = row.origin == RunOrigin.BACKFILL
    lateness = duration = None
    if started_at and not is_backfill:
        lateness = (started_at - run.key.scheduled_at - run.jitter).total_seconds()
        if lateness > LATE.total_seconds():
            fields["delay"] = _delay(run)
    if started_at and finished_at:
        duration = (finished_at - started_at - timedelta(milliseconds=row.deferred_ms or 0)).total_seconds()
    if kept_time := row.kept_time or row.stands_for:
        fields["kept_time"] = kept_time
    if row.upstreams is not None:
        fields["upstreams"] = [
            {name: upstream[name] for name in ("job", "runId", "status")} for upstream in row.upstreams
        ]
    return serialize(
        model,
        row,
        job_name=run.job_name,
        origin=RunOrigin.MANUAL if is_backfill else row.origin,  # older clients do not know `backfill`
        kind=row.task_kind,
        unresolved=run.is_unresolved,
        backfill=is_backfill,
        notification=bool(row.is_notification),
        lateness_sec=lateness,
        duration_sec=duration,
        next_attempt_at=run.next_attempt_at,
        redriven=row.past_attempts is not None,
        rerun_of=row.rerun_of and run_id(run.key.job_id, row.rerun_of),
        attempts=[serialize(AttemptOut, attempt, **_traceback(attempt)) for attempt in run.attempts],
        **key_fields(run.key),
        **fields,
    )


def run_response(run: Run) -> ApiResponse:
    """Return a run with its output, as the response of a long poll for its end."""
    # The report of a Celery task's exception is stored as its output, for the errbacks.
    is_exception = run.traceback and run.row.reason == Reason.REPORTED
    output = None if run.output is None or is_exception else _output_view(run.output)
    view = run_view(run, output=output, task=run.row.changed_task, **_traceback(run), **_step(run))
    return ApiResponse(body=encode(view), final=run.final, awaited=AwaitedEvent(key=run.key))


def _step(run: Run) -> dict[str, Any]:
    if not (own := run.row.own):
        return {}
    ((kind, task),) = own["task"].items()
    parent = own.get("of") or own.get("parent")
    parent_run_id = parent and run_id(UUID(parent["job"]), datetime.fromisoformat(parent["at"]))
    return {"step": serialize(WorkflowPartOut, name=task.get("name", kind), parent_run_id=parent_run_id)}


def _traceback(failure: Run | Attempt) -> dict[str, Any]:
    return {"traceback": failure.traceback} if failure.traceback else {}


def _delay(run: Run) -> dict[str, Any] | None:
    """Return the largest part of the delay of a run that has started."""
    row = run.row
    due_at = run.key.scheduled_at + run.jitter
    execution = account_of(
        row, due_at, row.started_at, maintenance=run.maintenance, may_wait=run.had_upstreams
    ).executions[-1]
    cause, waited = execution.longest_wait()
    return serialize(DelayOut, cause=cause, sec=waited.total_seconds()) if waited > LATE / 2 else None


def _output_view(output: Output) -> Json:
    """Return the stored part of an output: text if it is UTF-8 (without a truncated last character), else base64."""
    content = bytes(output.content)
    try:
        return serialize(OutputOut, output, text=content.decode())
    except UnicodeDecodeError as error:
        if output.truncated and error.end == len(content) and len(content) - error.start < 4:
            return serialize(OutputOut, output, text=content[: error.start].decode())
        return serialize(OutputOut, output, base64=base64.b64encode(content).decode())


def _occurrence_view(item: Occurrence) -> Json:
    """Return a scheduled time with its outcome, without empty fields."""
    view = serialize(
        OccurrenceOut,
        item,
        nominal_time=item.scheduled_at,
        run_id=item.run_id,
        status=item.status,
        reason=item.reason,
        last_time=item.last,
        count=item.count,
        at_least=item.at_least,
    )
    return {key: value for key, value in view.items() if value is not None}


async def start(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/runs"""
    return await with_end(call, await call.runtime.in_thread(lambda: start_run(call)))


def start_run(call: Call) -> ApiResponse:
    """Start a run of the job that the path names."""
    ref = call.job
    time = call.body.nominal_time
    if call.body.again and time is None:
        raise invalid(
            "#/again", "again_without_time", "there is no time to run again", "name a day or a time"
        )
    change = _task_change(call, call.body.task)

    def work(conn: Connection) -> ApiResponse:
        job = jobs.get(conn, ref)
        if live := workflow_id_locks.lock_id(conn, job.job_id):
            raise workflow_id_locks.id_taken(live)
        if time is None:
            key = manual.start(conn, ref, change=change)
            return accepted(conn, call, key, excluded_now(conn, ref, key.scheduled_at))
        at = requested_time(conn, job, time, "#/nominalTime").at.astimezone(UTC)
        shards = call.settings.shards
        key = single_time.start(conn, shards, ref, job, at, again=call.body.again, retention=call.retention)
        warnings = excluded_now(conn, ref, at) + early_run(conn, job, at)
        if change is not None:
            manual.patch_task(conn, key, job.document, change)
            warnings += changed_outcome(job, at)
        return accepted(conn, call, key, warnings)

    return call.idempotent(ref.partition, work)


async def with_end(call: Call, started: ApiResponse) -> ApiResponse:
    """Return the response to a start; with `waitSec`, its run is replaced by the state after the wait."""
    if not (seconds := call.query_as(WaitQuery).wait_sec):
        return started
    key = parse_run_id(started.headers["location"].rpartition("/")[2])
    assert key is not None
    latest = await wait_after_change(
        call, started, AwaitedEvent(key=key), partial(read_run, call, key), seconds
    )
    if latest is None:
        return started
    extras = {
        name: value for name, value in json.loads(started.body).items() if name in ("answerId", "warnings")
    }
    return replace(started, body=encode(json.loads(latest.body) | extras) if extras else latest.body)


async def wait_after_change(
    call: Call,
    change: ApiResponse,
    awaited: AwaitedEvent,
    read: Callable[[], Awaitable[ApiResponse]],
    seconds: float,
    *,
    may_exist: bool = False,
) -> ApiResponse | None:
    """Wait for the outcome of a change; None if it cannot be read, which must not hide that the change was made.

    The outcome of a repeated request exists already, and so may that of one with `may_exist`.
    """
    try:
        first = (
            await read()
            if may_exist or REPLAYED in change.headers
            else ApiResponse(final=False, awaited=awaited)
        )
        latest = await call.runtime.wait(first, read, seconds)
    except TocsinError:
        return None
    return latest if latest.body else None


def _task_change(call: Call, patch: dict[str, Any] | None) -> manual.TaskChange | None:
    """Return the change of the task of a new run; None without a patch."""
    if patch is None:
        return None
    check_secrets(call, patch)

    def change(document: dict[str, Any]) -> dict[str, Any]:
        job = parse_job(merge_job(document, {"task": patch}))
        kind = next(iter(document["task"]))
        if kind == WORKFLOW:
            raise invalid(
                "#/task",
                "task_kind",
                "a workflow cannot be run or retried with changes",
                "start a new one: POST /workflows",
            )
        if job.task.kind != kind:
            fix = f"change only fields of `{kind}`"
            raise invalid("#/task", "task_kind", "a run cannot change the kind of the task", fix)
        check_task(call, job)
        task: dict[str, Any] = job.document()["task"]
        return task

    return manual.TaskChange(patch, change)


def retry(call: Call) -> ApiResponse:
    """POST /runs/{runId}/retry"""
    key = call.run
    keeps_time = call.body.keep_time
    change = _task_change(call, call.body.task)

    def work(conn: Connection) -> ApiResponse:
        repeated = call.read_run(conn, key)
        if (
            live := workflow_id_locks.lock_id(conn, key.job_id)
        ) and live != key:  # `rerun` refuses a live run itself
            raise workflow_id_locks.id_taken(live)
        new = manual.rerun(conn, key, change, keeps_time=bool(keeps_time))
        states.put_upstreams(driver(conn), call.settings.shards, [new])
        return accepted(conn, call, new, retry_warnings(conn, repeated, keeps_time))

    return call.idempotent(key.partition, work)


def cancel(call: Call) -> ApiResponse:
    """POST /runs/{runId}/cancel"""
    key = call.run

    def work(conn: Connection) -> ApiResponse:
        if call.read_run(conn, key).row.task_kind == "workflow":
            messages.cancel(conn, key, call.body.reason)
        else:
            cancellation.cancel(conn, key, call.body.reason)
        return accepted(conn, call, key)

    return call.idempotent(key.partition, work)


def accepted(conn: Connection, call: Call, key: RunKey, warnings: Sequence[Problem] = ()) -> ApiResponse:
    """Return the response to a change of a run."""
    run = call.read_run(conn, key)
    view = run_view(run, warnings=warnings) if warnings else run_view(run)
    return as_json(view, 202, {"location": f"/v1/runs/{key}"})


async def read(call: Call) -> ApiResponse:
    """GET /runs/{runId}"""
    return await read_run(call, call.run)


async def read_run(call: Call, key: RunKey) -> ApiResponse:
    """Return a run of the caller's team. Raises NotFoundError and GoneError."""
    if run := await call.find_run(key):
        return run_response(run)
    return await call.runtime.in_thread(
        lambda: run_response(call.transaction(key.partition, lambda conn: call.read_run(conn, key)))
    )


def history(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/runs: latest scheduled time first; also of a deleted job."""
    query = call.query_as(RunQuery)
    ref = call.job

    def work(conn: Connection) -> ApiResponse:
        job = jobs.records.get_or_deleted(conn, ref)
        pager = Pager(call, job.job_id.hex)
        before = pager.position(datetime) or query.to
        run_filter = reading.RunFilter(
            statuses=tuple(query.status), origins=tuple(query.origin), start=query.from_, before=before
        )
        runs = reading.history(conn, job.job_id, run_filter, pager.size)
        return pager.respond(RunPage, runs, run_view, lambda run: run.key.scheduled_at)

    return call.transaction(ref.partition, work)


def occurrences(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/occurrences"""
    query = call.query_as(SpanQuery)

    def work(conn: Connection) -> ApiResponse:
        job = jobs.get(conn, call.job, deleted=True)
        now = database_now(conn)
        start = query.from_ or now - _DAY
        end = query.to or now + _DAY
        items, truncated = store.between(conn, job, start, end, query.limit)
        return as_json(serialize(OccurrencePage, items=[*map(_occurrence_view, items)], truncated=truncated))

    return call.transaction(call.job.partition, work)


OPERATIONS = (
    Operation(
        "startRun",
        "POST",
        "/jobs/{job_id}/runs",
        start,
        "Start a manual run",
        tag="runs",
        status=202,
        request=RunBody,
        query=WaitQuery,
        response=RunOut,
        problems=("not_found", "run_exists", "run_not_final", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "listRuns",
        "GET",
        "/jobs/{job_id}/runs",
        history,
        "List a job's runs, newest first",
        tag="runs",
        query=RunQuery,
        response=RunPage,
        problems=("not_found", "bad_cursor"),
        headers=("Link",),
    ),
    Operation(
        "listOccurrences",
        "GET",
        "/jobs/{job_id}/occurrences",
        occurrences,
        "List past and upcoming scheduled times of a job with their outcomes",
        tag="runs",
        query=SpanQuery,
        response=OccurrencePage,
        problems=("not_found",),
    ),
    Operation(
        "getRun",
        "GET",
        "/runs/{run_id}",
        read,
        "Get a run with its attempts and output",
        tag="runs",
        query=WaitQuery,
        response=RunOut,
        problems=("not_found", "gone"),
        waits=True,
    ),
    Operation(
        "retryRun",
        "POST",
        "/runs/{run_id}/retry",
        retry,
        "Rerun a finished run as a new run",
        tag="runs",
        status=202,
        request=RetryBody,
        response=RunOut,
        problems=("not_found", "gone", "run_not_final", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "cancelRun",
        "POST",
        "/runs/{run_id}/cancel",
        cancel,
        "Cancel a run",
        tag="runs",
        status=202,
        request=ReasonBody,
        response=RunOut,
        problems=("not_found", "gone", "run_final", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
)
