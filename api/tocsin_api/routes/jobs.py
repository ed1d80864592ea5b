"""Jobs over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Literal
from uuid import UUID

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import NotFoundError, Problem
from tocsin.ids import format_job_id, partition_of_name, run_id
from tocsin.model.job import JobDocument
from tocsin.model.job_advice import job_warnings
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.model.responses import ErrorOut, Out
from tocsin.model.status import RunStatus
from tocsin.schedules import CalendarSchedule
from tocsin.store import jobs
from tocsin.store.dependencies.uses import check_unused
from tocsin.store.edits import job_edits
from tocsin.store.jobs import Job, listing
from tocsin.store.jobs.past_runs import last_runs
from tocsin_api.http.bodies import ReasonBody
from tocsin_api.http.items import ItemsBody, ItemsOut, handle_items
from tocsin_api.http.pagination import Cursor, Limit, Pager, check_complete, labels_of
from tocsin_api.http.query import Flag, Kinds, Query, QueryInstant, WriteQuery
from tocsin_api.http.request import KEY_PROBLEMS, PATCH, Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, etag, invalid, serialize
from tocsin_api.routes import quotas
from tocsin_api.routes.job_checks import (
    channels_in,
    channels_in_use,
    check_fields,
    check_job,
    check_task,
    missing_jobs,
    schedule_warnings,
    upstream_in,
    warnings_of,
)
from tocsin_api.routes.stopped_jobs import deletion_warnings

# Order of the fields of a job document; a schedule lists the fields of all its kinds. Empty objects here hold the
# user's own keys, which keep their order.
_FIELD_ORDER: dict[str, Any] = JobDocument.model_validate(
    {"name": "x", "task": {"http": {"url": "http://x/"}}}
).document() | {
    "schedule": dict.fromkeys(
        ("cron", "everySec", "anchor", "at", "timeZone", "gap", "fold", "start", "end", "jitterSec")
    )
}

_HAS_ROOM = "has room"  # key in `Call.results`: `quotas.has_room` for the current batch of items


class JobQuery(Query):
    """Filters of the list of jobs; jobs must match all of them."""

    owner: str | None = Field(None, max_length=128, description="Jobs of this owner.")
    name: str | None = Field(
        None, max_length=128, description="Name; `*` matches any text, and `*text*` ignores case."
    )
    label: list[str] = Field(
        default_factory=list,
        max_length=16,
        description="`key=value`; repeat the parameter to require several labels.",
    )
    paused: Flag | None = Field(None, description="true: only paused jobs; false: only active jobs.")
    kind: Kinds = Field(
        default_factory=list,
        description="Comma-separated list of kinds of task, such as `http,celery`.",
    )
    text: str | None = Field(
        None,
        max_length=200,
        description="Text that occurs in the name or the definition, such as a host name.",
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Created at or after this time.")
    to: QueryInstant | None = Field(None, description="Created before this time.")
    partial: Flag = Field(
        False, description="Return a partial list if shards are unreachable, and name these shards."
    )
    limit: Limit
    cursor: Cursor


class DeleteQuery(Query):
    """Treatment of unfinished runs when their job is deleted."""

    runs: Literal["keep", "cancel"] = Field(
        "keep", description="Keep or cancel begun and manual runs. Other scheduled runs are always cancelled."
    )
    force: Flag = Field(False, description="Delete the job even if other jobs run after it.")


class JobOut(JobDocument):
    """Job: its canonical document and the fields that the server adds."""

    job_id: str = Field(description="ID of the job.", examples=["job_0192f0c1a2b37d4e8f90a1b2c3d4e5f6"])
    version: int = Field(description="Version, incremented by every change; also the ETag.")
    created_at: datetime
    updated_at: datetime
    next_run_at: datetime | None = Field(description="Next scheduled time.")
    pause_reason: str | None
    warnings: list[ErrorOut] | None = Field(
        None, description="Probable mistakes in the job, with the likely intention; omitted in lists of jobs."
    )


class LastRunOut(Out):
    """Run of a job with the latest scheduled time."""

    run_id: str
    nominal_time: datetime
    status: RunStatus
    reason: str | None
    finished_at: datetime | None


class ListedJobOut(JobOut):
    """Job in a list."""

    last_run: LastRunOut | None = Field(None, description="Run with the latest scheduled time.")


class JobPage(Out):
    """Page of jobs."""

    items: list[ListedJobOut]
    next_cursor: str | None
    incomplete: dict[str, str] | None = Field(
        None, description="Only with `partial`: unreachable shards, with the error of each."
    )


def job_view(job: Job) -> Json:
    """Return a job's canonical document with the fields that the server adds.

    The document is returned as stored, with the fields that only a newer release knows, so JobOut only describes it.
    """
    return {
        "jobId": format_job_id(job.job_id),
        **_sort_fields(job.document, _FIELD_ORDER),
        "version": job.version,
        "createdAt": job.created_at,
        "updatedAt": job.updated_at,
        "nextRunAt": job.first_unused(job.next_run_at),
        "pauseReason": job.pause_reason,
    }


def last_run_view(run: Any) -> Json | None:
    """Return a row of `last_runs` as LastRunOut."""
    if run is None:
        return None
    return serialize(
        LastRunOut, run, run_id=run_id(run.job_id, run.scheduled_at), nominal_time=run.scheduled_at
    )


def _sort_fields(value: dict[str, Any], order: dict[str, Any]) -> dict[str, Any]:
    """Sort keys in the order of the job document, since PostgreSQL does not preserve the order of JSON keys."""
    sorted_value = {key: value[key] for key in order if key in value} | value
    return {
        key: _sort_fields(inner, order[key]) if isinstance(inner, dict) and order.get(key) else inner
        for key, inner in sorted_value.items()
    }


def _respond(job: Job, warnings: Sequence[Problem], status: int = 200, **headers: str) -> ApiResponse:
    return as_json(job_view(job) | {"warnings": warnings}, status, {**headers, "etag": etag(job.version)})


def rolled_back[T](conn: Connection, write: Callable[[Connection], T]) -> T:
    """Return the result of a write that is rolled back."""
    with conn.begin_nested() as savepoint:
        result = write(conn)
        savepoint.rollback()
    return result


def _dry_run(conn: Connection, write: Callable[[Connection], Job], warnings: list[Problem]) -> ApiResponse:
    job = rolled_back(conn, write)
    return as_json(job_view(job) | {"warnings": warnings_of(job, conn) + warnings})


async def create(call: Call) -> ApiResponse:
    """POST /jobs; `dryRun` creates the job, rolls back, and does not use up the idempotency key."""
    doc: JobDocument = call.body
    namespace, partition = call.namespace, partition_of_name(call.namespace, doc.name)
    # Warnings about a calendar need the database.
    is_plain = not isinstance(doc.schedule, CalendarSchedule) and not call.query_as(WriteQuery).dry_run

    def check() -> tuple[bool, list[Problem], list[Problem]]:
        check_job(call, doc)
        has_room = call.once(_HAS_ROOM, lambda: quotas.has_room(call))
        missing = missing_jobs(
            call, channels=doc.notify.to if doc.notify else (), upstream=doc.after.jobs if doc.after else ()
        )
        of_schedule = schedule_warnings(doc.schedule) if doc.schedule and is_plain else []
        return has_room, missing, job_warnings(doc.document()) + of_schedule

    has_room, missing, warnings = await call.runtime.compute(check)

    def created(job: Job, warnings: list[Problem]) -> ApiResponse:
        return _respond(job, warnings + missing, 201, location=f"/v1/jobs/{format_job_id(job.job_id)}")

    if is_plain and has_room and (response := await call.create(doc, lambda job: created(job, warnings))):
        return response

    def write() -> ApiResponse:
        def insert(conn: Connection) -> Job:
            return jobs.create(conn, doc, namespace)

        create_job = insert if has_room else quotas.within_quota(call, "jobs", partition, insert)

        def work(conn: Connection) -> ApiResponse:
            job = create_job(conn)
            return created(job, warnings_of(job, conn, is_new=True))

        if call.query_as(WriteQuery).dry_run:
            return call.transaction(partition, lambda conn: _dry_run(conn, create_job, missing))
        return call.idempotent(partition, work, bound=True)

    return await call.runtime.in_thread(write)


async def create_many(call: Call) -> ApiResponse:
    """POST /jobs/bulk; near the team's quota the jobs are created one by one, so that each counts the others."""

    def has_room() -> bool:
        call.results[_HAS_ROOM] = result = quotas.has_room(call)
        return result

    return await handle_items(call, _CREATE, concurrently=has_room)


def read(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}"""

    def work(conn: Connection) -> tuple[Job, list[Problem] | None]:
        job = jobs.get(conn, call.job)
        return job, None if call.if_none_match(job.version) else warnings_of(job, conn)

    job, warnings = call.transaction(call.job.partition, work)
    if warnings is None:
        return ApiResponse(status=304, headers={"etag": etag(job.version)})
    channels = (job.document.get("notify") or {}).get("to", ())
    upstream = (job.document.get("after") or {}).get("jobs", ())
    # Outside of the transaction, since these jobs may be in other shards.
    return _respond(job, warnings + missing_jobs(call, channels=channels, upstream=upstream))


def patch(call: Call) -> ApiResponse:
    """PATCH /jobs/{jobId}: a merge patch; the merged document is validated."""
    changes, expected = call.body, call.if_match()
    if not isinstance(changes, dict):
        raise invalid(
            "#",
            "merge_patch",
            "a merge patch must be a JSON object",
            'send the fields to change, such as {"timeout": "20m"}',
        )

    check_fields(call, call.job, changes)
    missing = missing_jobs(call, channels=channels_in(changes), upstream=upstream_in(changes))

    def merge(conn: Connection) -> Job:
        job = job_edits.edit(conn, call.job, lambda document: merge_job(document, changes), expected)
        if changes.keys() & {"task", "pool"}:  # other edits still work after a policy became stricter
            check_task(call, parse_job(job.document))
        return job

    # An edit can make a started workflow or an ended one-off job count.
    is_counted = quotas.counted_jobs(call, [call.job])
    edit_job = merge if is_counted else quotas.within_quota(call, "jobs", call.job.partition, merge)

    def work(conn: Connection) -> ApiResponse:
        job = edit_job(conn)
        return _respond(job, warnings_of(job, conn) + missing)

    if call.query_as(WriteQuery).dry_run:
        return call.transaction(call.job.partition, lambda conn: _dry_run(conn, edit_job, missing))
    return call.idempotent(call.job.partition, work)


def pause(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/pause"""
    return _set_paused(call, True)


def resume(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/resume"""
    return _set_paused(call, False)


def _set_paused(call: Call, paused: bool) -> ApiResponse:
    expected = call.if_match()
    ref = call.job

    def work(conn: Connection) -> ApiResponse:
        job = job_edits.set_paused(conn, ref, paused, call.body.reason, expected)
        return _respond(job, warnings_of(job, conn))

    return call.idempotent(ref.partition, work)


def delete(call: Call) -> ApiResponse:
    """DELETE /jobs/{jobId}"""
    _delete(call)
    return ApiResponse(status=204)


def delete_item(call: Call) -> ApiResponse:
    """Delete a job of a batch, and return the warnings about its runs."""
    job_ids = [job.job_id] if (job := _delete(call)) else []
    warnings = call.transaction(call.job.partition, lambda conn: deletion_warnings(conn, job_ids))
    if job and "notice" in job.document["task"]:
        warnings += channels_in_use(call, [job.name])
    return as_json({"warnings": warnings})


def _delete(call: Call) -> Job | None:
    query = call.query_as(DeleteQuery)
    cancel = query.runs == "cancel"
    if not query.force:
        _check_unused(call)
    expected = call.if_match()
    return call.audited(
        call.job.partition, lambda conn: job_edits.remove(conn, call.job, expected, cancel_runs=cancel)
    )


def _check_unused(call: Call) -> None:
    """Raise ConflictError if other jobs run after this one."""
    try:
        name = call.transaction(call.job.partition, lambda conn: jobs.get(conn, call.job)).document["name"]
    except NotFoundError:
        return  # deleted before, or reported below
    check_unused(call.settings.shards, call.namespace, [name])


def index(call: Call) -> ApiResponse:
    """GET /jobs: newest first."""
    query = call.query_as(JobQuery)
    job_filter = listing.JobFilter(
        namespace=call.namespace,
        name=query.name,
        owner=query.owner,
        paused=query.paused,
        kinds=tuple(query.kind),
        text=query.text,
        start=query.from_,
        before=query.to,
        labels=labels_of(query.label),
    )
    pager = Pager(call, "jobs")
    shards = call.settings.shards
    rows, missing = listing.partial(shards, job_filter, pager.position(UUID), pager.size)
    incomplete = check_complete(missing, partial=query.partial)
    runs = last_runs(shards, [job.job_id for job in rows[: pager.limit]])

    def view(job: Job) -> Json:
        return job_view(job) | {"lastRun": last_run_view(runs.get(job.job_id))}

    return pager.respond(JobPage, rows, view, lambda job: job.job_id, **incomplete)


_CREATE = Operation(
    "createJob",
    "POST",
    "/jobs",
    create,
    "Create a job",
    tag="jobs",
    status=201,
    alternate_status=200,
    request=JobDocument,
    query=WriteQuery,
    response=JobOut,
    problems=("name_taken", *KEY_PROBLEMS),
    headers=("Location", "ETag"),
    idempotent=True,
)
OPERATIONS = (
    _CREATE,
    Operation(
        "createJobs",
        "POST",
        "/jobs/bulk",
        create_many,
        "Create many jobs, each as POST /jobs does",
        tag="jobs",
        request=ItemsBody,
        response=ItemsOut,
        problems=("bad_header",),
        idempotent=True,
    ),
    Operation(
        "listJobs",
        "GET",
        "/jobs",
        index,
        "List jobs, newest first",
        tag="jobs",
        query=JobQuery,
        response=JobPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
    Operation(
        "getJob",
        "GET",
        "/jobs/{job_id}",
        read,
        "Get a job",
        tag="jobs",
        response=JobOut,
        problems=("not_found", "bad_header"),
        headers=("ETag",),
    ),
    Operation(
        "updateJob",
        "PATCH",
        "/jobs/{job_id}",
        patch,
        "Change a job (merge patch)",
        tag="jobs",
        request=PATCH,
        query=WriteQuery,
        response=JobOut,
        problems=("not_found", "stale_version", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("ETag",),
        idempotent=True,
        conditional=True,
    ),
    Operation(
        "deleteJob",
        "DELETE",
        "/jobs/{job_id}",
        delete,
        "Delete a job and its trigger",
        tag="jobs",
        status=204,
        query=DeleteQuery,
        problems=("not_found", "stale_version", "bad_header", "job_in_use"),
        conditional=True,
    ),
    Operation(
        "pauseJob",
        "POST",
        "/jobs/{job_id}/pause",
        pause,
        "Pause a job",
        tag="jobs",
        request=ReasonBody,
        response=JobOut,
        problems=("not_found", "stale_version", *KEY_PROBLEMS),
        headers=("ETag",),
        idempotent=True,
        conditional=True,
    ),
    Operation(
        "resumeJob",
        "POST",
        "/jobs/{job_id}/resume",
        resume,
        "Resume a job from its next scheduled time",
        tag="jobs",
        request=ReasonBody,
        response=JobOut,
        problems=("not_found", "stale_version", *KEY_PROBLEMS),
        headers=("ETag",),
        idempotent=True,
        conditional=True,
    ),
)
