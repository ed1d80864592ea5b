"""Handlers that start, retry, cancel, read and list runs."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Annotated, Any, Literal

from pydantic import Field
from sqlalchemy import Connection

from tocsin.clock import from_micros, to_micros
from tocsin.config.queues import WORKFLOW
from tocsin.errors import InvalidError, Problem
from tocsin.ids import RunKey, format_job_id, run_id
from tocsin.model.account import LATE, account_of
from tocsin.model.duration import Document
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.model.responses import Out, RunOut
from tocsin.model.status import RunOrigin, RunStatus
from tocsin.store import jobs
from tocsin.store.dependencies import states
from tocsin.store.jobs import cursors
from tocsin.store.runs import cancellation, manual, reading
from tocsin.store.runs.reading import Attempt, Run
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.triggers import occurrences as store
from tocsin.store.triggers.occurrences import Occurrence
from tocsin.store.workflows import id_locks, messages
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.http.bodies import Instant, ReasonBody
from tocsin_api.http.operation import KEY_PROBLEMS, Operation
from tocsin_api.http.pagination import Cursor, Limit, page
from tocsin_api.http.query import CommaList, Query, QueryInstant, WaitQuery
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, instant
from tocsin_api.routes.job_checks import check_features, check_task
from tocsin_api.routes.job_warnings import excluded_now
from tocsin_api.routes.secrets import check_secrets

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


class RetryBody(Document):
    """Changes of a repeated run."""

    task: dict[str, Any] | None = Field(
        None,
        description="Merge patch (RFC 7396) of the task, for the new run only.",
        examples=[{"http": {"json": {"amount": 5}}}],
    )


class RunBody(Document):
    """Manual run to start."""

    nominal_time: Instant | None = Field(None, description="Scheduled time of the run; default: now.")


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


def run_view(run: Run, *, output: bool = False) -> dict[str, Any]:
    """Return a run, optionally with its output."""
    row = run.row
    started_at, finished_at = row.started_at, row.finished_at
    view = {
        "runId": str(run.key),
        "jobId": format_job_id(run.key.job_id),
        "jobName": run.job_name,
        "nominalTime": instant(run.key.scheduled_at),
        "status": row.status,
        # Clients of the previous release do not know the origin of backfills.
        "origin": RunOrigin.MANUAL if row.origin == RunOrigin.BACKFILL else row.origin,
        "backfill": row.origin == RunOrigin.BACKFILL,
        "notification": bool(row.is_notification),
        "attempt": row.attempt,
        "reason": row.reason,
        "error": row.error,
        "httpStatus": row.http_status,
        "createdAt": instant(row.created_at),
        "firedAt": instant(row.fired_at),
        "startedAt": instant(started_at),
        "finishedAt": instant(finished_at),
        "latenessSec": None
        if started_at is None or row.origin == RunOrigin.BACKFILL
        else _seconds(started_at - run.key.scheduled_at - run.jitter),
        "durationSec": None
        if started_at is None or finished_at is None
        else _seconds(finished_at - started_at),
        "nextAttemptAt": instant(run.next_attempt_at),
        "cancelRequested": row.cancel_requested,
        "progress": row.progress,
        "progressNote": row.progress_note,
        "redriven": row.past_attempts is not None,
        "rerunOf": None if row.rerun_of is None else run_id(run.key.job_id, row.rerun_of),
        "attempts": [_attempt(attempt) for attempt in run.attempts],
    }
    if (view["latenessSec"] or 0) > LATE.total_seconds():
        view["delay"] = _delay(run)
    if row.upstreams is not None:
        view["upstreams"] = [
            {name: upstream[name] for name in ("job", "runId", "status")} for upstream in row.upstreams
        ]
    if output:
        view["output"] = None if run.output is None else output_view(run.output)
        view["task"] = row.changed_task
        view |= _traceback(run)
    return view


def _delay(run: Run) -> dict[str, Any] | None:
    """Return the largest part of the delay of a run that has started."""
    row = run.row
    due_at = run.key.scheduled_at + run.jitter
    execution = account_of(
        row, due_at, row.started_at, maintenance=run.maintenance, may_wait=run.had_upstreams
    ).executions[-1]
    cause, waited = execution.longest_wait()
    return {"cause": cause, "sec": _seconds(waited)} if waited > LATE / 2 else None


def _attempt(attempt: Attempt) -> dict[str, Any]:
    return {
        "attempt": attempt.attempt,
        "startedAt": instant(attempt.started_at),
        "finishedAt": instant(attempt.finished_at),
        "reason": attempt.reason,
        "error": attempt.error,
        "httpStatus": attempt.http_status,
        "worker": attempt.worker,
        **_traceback(attempt),
    }


def _traceback(failure: Run | Attempt) -> dict[str, Any]:
    return {"traceback": failure.traceback} if failure.traceback else {}


def output_view(row: Any) -> dict[str, Any]:
    """Return the stored part of an output: text if it is UTF-8 (without a truncated last character), else base64."""
    content = bytes(row.content)
    view: dict[str, Any] = {
        "contentType": row.content_type,
        "size": row.size,
        "truncated": row.truncated,
    }
    text = _text(content, row.truncated)
    return view | ({"base64": base64.b64encode(content).decode()} if text is None else {"text": text})


def _text(content: bytes, truncated: bool) -> str | None:
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError as error:
        if truncated and error.end == len(content) and len(content) - error.start < 4:
            return content[: error.start].decode("utf-8")
        return None


def _seconds(span: timedelta) -> float:
    return span / timedelta(seconds=1)


def occurrence_view(occurrence: Occurrence) -> dict[str, Any]:
    """Return a scheduled time with its outcome, without empty fields."""
    view = {
        "nominalTime": instant(occurrence.scheduled_at),
        "outcome": occurrence.outcome,
        "runId": occurrence.run_id,
        "status": occurrence.status,
        "reason": occurrence.reason,
        "lastTime": instant(occurrence.last),
        "count": occurrence.count,
        "atLeast": occurrence.at_least,
    }
    return {key: value for key, value in view.items() if value is not None}


def start(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/runs"""
    ref, scheduled_at = call.job, call.body.nominal_time

    def work(conn: Connection) -> ApiResponse:
        if live := id_locks.lock_id(conn, jobs.get(conn, ref).job_id):
            raise id_locks.id_taken(live)
        key = manual.start(conn, ref, scheduled_at=scheduled_at, retention=call.retention)
        return _accepted(conn, call, key, excluded_now(conn, ref, key.scheduled_at))

    return call.idempotent(ref.partition, work)


def retry(call: Call) -> ApiResponse:
    """POST /runs/{runId}/retry"""
    key = call.run
    patch = call.body.task if isinstance(call.body, RetryBody) else None
    if patch is not None:
        check_secrets(call, patch)
        check_features(call, {"retry": {"task": patch}}, key.partition)

    def change(document: dict[str, Any]) -> dict[str, Any]:
        job = parse_job(merge_job(document, {"task": patch}))
        kind = next(iter(document["task"]))
        if job.task.kind != kind or kind == WORKFLOW:
            raise InvalidError([_unchangeable(kind)])
        check_task(call, job)
        task: dict[str, Any] = job.document()["task"]
        return task

    def work(conn: Connection) -> ApiResponse:
        _visible(conn, call, key)
        if (live := id_locks.lock_id(conn, key.job_id)) and live != key:  # `rerun` refuses a live run itself
            raise id_locks.id_taken(live)
        new = manual.rerun(conn, key, None if patch is None else change)
        states.refresh(driver(conn), call.settings.shards, [new])
        return _accepted(conn, call, new)

    return call.idempotent(key.partition, work)


def _unchangeable(kind: str) -> Problem:
    detail, fix = "a retry cannot change the kind of the task", f"change only fields of `{kind}`"
    if kind == WORKFLOW:
        detail, fix = "a workflow cannot be retried with changes", "start a new one: POST /workflows"
    return Problem(pointer="#/task", code="task_kind", detail=detail, fix=fix)


def cancel(call: Call) -> ApiResponse:
    """POST /runs/{runId}/cancel"""
    key = call.run

    def work(conn: Connection) -> ApiResponse:
        if _visible(conn, call, key).row.task_kind == "workflow":
            messages.cancel(conn, key, call.body.reason)
        else:
            cancellation.cancel(conn, key, call.body.reason)
        return _accepted(conn, call, key)

    return call.idempotent(key.partition, work)


def _visible(conn: Connection, call: Call, key: RunKey) -> reading.Run:
    """Return the run. Raises NotFoundError or GoneError if the caller cannot access it."""
    return reading.get(conn, key, call.namespace, call.retention)


def _accepted(
    conn: Connection, call: Call, key: RunKey, warnings: Sequence[dict[str, str]] = ()
) -> ApiResponse:
    run = run_view(reading.get(conn, key, call.namespace, call.retention))
    if warnings:
        run["warnings"] = list(warnings)
    return as_json(run, 202, {"location": f"/v1/runs/{key}"})


def read(call: Call) -> ApiResponse:
    """GET /runs/{runId}"""
    key = call.run
    run = call.transaction(
        key.partition,
        lambda conn: reading.get(conn, key, call.namespace, call.retention),
    )
    answer = as_json(run_view(run, output=True))
    return ApiResponse(body=answer.body, final=run.final, awaited=AwaitedEvent(key=key))


def history(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/runs: latest scheduled time first; deleted jobs can be selected by ID."""
    query = call.query_as(RunQuery)
    limit = query.limit
    filters = query.model_dump(mode="json", exclude={"limit", "cursor"})
    ref = call.job

    def work(conn: Connection) -> ApiResponse:
        job = jobs.get(conn, ref, deleted=True)
        job_filters = filters | {"list": job.job_id.hex}
        before = query.to
        if query.cursor is not None:
            before = from_micros(_micros(cursors.decode(query.cursor, job_filters)))
        run_filter = reading.RunFilter(
            statuses=tuple(query.status), origins=tuple(query.origin), start=query.from_, before=before
        )
        runs = reading.history(conn, job.job_id, run_filter, limit + 1)
        cursor = None
        if len(runs) > limit:
            cursor = cursors.encode(str(to_micros(runs[limit - 1].key.scheduled_at)), job_filters)
        return page(call, [run_view(run) for run in runs[:limit]], cursor)

    return call.transaction(ref.partition, work)


def occurrences(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/occurrences"""
    query = call.query_as(SpanQuery)
    limit = query.limit

    def work(conn: Connection) -> ApiResponse:
        job = jobs.get(conn, call.job, deleted=True)
        now = database_now(conn)
        start, end = query.from_ or now - _DAY, query.to or now + _DAY
        items, truncated = store.between(conn, job, start, end, limit)
        return as_json({"items": [occurrence_view(item) for item in items], "truncated": truncated})

    return call.transaction(call.job.partition, work)


def _micros(text: str) -> int:
    if not text.isdecimal() or len(text) > 17:
        raise ApiError("bad_cursor", "this is not a valid cursor")
    return int(text)


OPERATIONS = (
    Operation(
        "startRun", "POST", "/jobs/{job_id}/runs", start, "Start a manual run", tag="runs", status=202,
        request=RunBody, response=RunOut, problems=("not_found", "run_exists", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("Location",), idempotent=True,
    ),
    Operation(
        "listRuns", "GET", "/jobs/{job_id}/runs", history, "List a job's runs, newest first", tag="runs",
        query=RunQuery, response=RunPage, problems=("not_found", "bad_cursor"), headers=("Link",),
    ),
    Operation(
        "listOccurrences", "GET", "/jobs/{job_id}/occurrences", occurrences,
        "List past and upcoming scheduled times of a job with their outcomes", tag="runs", query=SpanQuery,
        response=OccurrencePage, problems=("not_found",),
    ),
    Operation(
        "getRun", "GET", "/runs/{run_id}", read, "Get a run with its attempts and output", tag="runs",
        query=WaitQuery, response=RunOut, problems=("not_found", "gone"), waits=True,
    ),
    Operation(
        "retryRun", "POST", "/runs/{run_id}/retry", retry, "Rerun a finished run as a new run", tag="runs",
        status=202, request=RetryBody, response=RunOut,
        problems=("not_found", "gone", "run_not_final", "workflow_id_taken", *KEY_PROBLEMS), headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "cancelRun", "POST", "/runs/{run_id}/cancel", cancel, "Cancel a run", tag="runs", status=202,
        request=ReasonBody, response=RunOut, problems=("not_found", "gone", "run_final", *KEY_PROBLEMS),
        headers=("Location",), idempotent=True,
    ),
)  # fmt: skip
