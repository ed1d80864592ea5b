"""Handlers that start, retry, cancel, read and list runs."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection

from tocsin.clock import from_micros, to_micros
from tocsin.config.queues import WORKFLOW
from tocsin.errors import InvalidError, Problem
from tocsin.ids import RunKey
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.model.responses import RunOut
from tocsin.store import jobs
from tocsin.store.dependencies import states
from tocsin.store.jobs import cursors
from tocsin.store.runs import cancellation, manual, reading
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.triggers import occurrences as store
from tocsin.store.workflows import id_locks, messages
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.http.operation import KEY_PROBLEMS, Operation
from tocsin_api.http.pagination import page
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json
from tocsin_api.routes.common_models import OccurrencePage, ReasonBody, RetryBody, RunBody, RunPage, RunQuery
from tocsin_api.routes.common_queries import SpanQuery, WaitQuery
from tocsin_api.routes.common_views import occurrence_view, run_view
from tocsin_api.routes.job_checks import check_features, check_task
from tocsin_api.routes.job_warnings import excluded_now
from tocsin_api.routes.secrets import check_secrets

_DAY = timedelta(days=1)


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
