"""Jobs over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sqlalchemy import Connection

from tocsin.errors import InvalidError, NotFoundError, Problem
from tocsin.ids import format_job_id, partition_of_name
from tocsin.model.job import JobDocument
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.store import jobs
from tocsin.store.dependencies.uses import check_unused
from tocsin.store.jobs import Job, cursors, edits, listing
from tocsin.store.jobs.past_runs import last_runs
from tocsin_api.http.operation import KEY_PROBLEMS, PATCH, Operation
from tocsin_api.http.pagination import PARTIAL, labels_of, page, uuid_of
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, etag
from tocsin_api.routes import quotas
from tocsin_api.routes.common_models import JobOut, JobPage, JobQuery, ReasonBody
from tocsin_api.routes.common_queries import DeleteQuery, WriteQuery
from tocsin_api.routes.common_views import job_view, last_run_view
from tocsin_api.routes.job_checks import channels_in, check_fields, check_job, check_task, upstream_in
from tocsin_api.routes.job_warnings import Warnings, missing_jobs, warnings_of


def create(call: Call) -> ApiResponse:
    """POST /jobs; `dryRun` creates the job, rolls back, and does not use up the idempotency key."""
    doc: JobDocument = call.body
    check_job(call, doc)
    refusal = quotas.refusal(call, 1)
    namespace = call.namespace
    partition = partition_of_name(namespace, doc.name)
    missing = missing_jobs(
        call,
        channels=doc.notify.to if doc.notify else (),
        upstream=doc.after.jobs if doc.after else (),
    )

    def create_job(conn: Connection) -> Job:
        if refusal:  # raised only here, so that a repeated request gets its stored answer instead
            raise refusal
        return jobs.create(conn, doc, namespace)

    if call.query_as(WriteQuery).dry_run:
        return call.transaction(partition, lambda conn: _rolled_back(conn, lambda: create_job(conn), missing))
    return call.idempotent(partition, lambda conn: _created(conn, create_job(conn), missing), bound=True)


def _rolled_back(conn: Connection, write: Callable[[], Job], more: Warnings) -> ApiResponse:
    """Return the answer of a write that is rolled back."""
    with conn.begin_nested() as savepoint:
        job = write()
        savepoint.rollback()
    return as_json(_with_warnings(job, conn, more))


def _created(conn: Connection, job: Job, more: Warnings) -> ApiResponse:
    headers = {"location": f"/v1/jobs/{format_job_id(job.job_id)}", "etag": etag(job.version)}
    return as_json(_with_warnings(job, conn, more, is_new=True), 201, headers)


def _answer(conn: Connection, job: Job, more: Warnings = ()) -> ApiResponse:
    return as_json(_with_warnings(job, conn, more), headers={"etag": etag(job.version)})


def _with_warnings(job: Job, conn: Connection, more: Warnings, *, is_new: bool = False) -> dict[str, Any]:
    return job_view(job) | {"warnings": [*warnings_of(job, conn, is_new=is_new), *more]}


def read(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}"""

    def work(conn: Connection) -> ApiResponse | tuple[Job, list[dict[str, str]], dict[str, Sequence[str]]]:
        job = jobs.get(conn, call.job)
        if call.if_none_match(job.version):
            return ApiResponse(status=304, headers={"etag": etag(job.version)})
        references = {
            "channels": (job.document.get("notify") or {}).get("to", ()),
            "upstream": (job.document.get("after") or {}).get("jobs", ()),
        }
        return (job, warnings_of(job, conn), references) if any(references.values()) else _answer(conn, job)

    answer = call.transaction(call.job.partition, work)
    if isinstance(answer, ApiResponse):
        return answer
    job, warnings, references = answer  # these jobs may be in other shards
    body = job_view(job) | {"warnings": [*warnings, *missing_jobs(call, **references)]}
    return as_json(body, headers={"etag": etag(job.version)})


def patch(call: Call) -> ApiResponse:
    """PATCH /jobs/{jobId}: a merge patch; the merged document is validated."""
    changes, expected = call.body, call.if_match()
    dry_run = call.query_as(WriteQuery).dry_run
    if not isinstance(changes, dict):
        raise InvalidError(
            [
                Problem(
                    pointer="#",
                    code="merge_patch",
                    detail="a merge patch must be a JSON object",
                    fix='send the fields to change, such as {"timeout": "20m"}',
                )
            ]
        )

    check_fields(call, call.job, changes)
    if "schedule" in changes and (refusal := quotas.refusal(call, 0, [call.job])):
        raise refusal
    missing = missing_jobs(call, channels=channels_in(changes), upstream=upstream_in(changes))

    def merge(document: dict[str, Any]) -> Any:
        return merge_job(document, changes)

    def edit_job(conn: Connection) -> Job:
        job = edits.edit(conn, call.job, merge, expected)
        if "task" in changes:  # other edits still work after a policy became stricter
            check_task(call, parse_job(job.document))
        return job

    def work(conn: Connection) -> ApiResponse:
        if dry_run:
            return _rolled_back(conn, lambda: edit_job(conn), missing)
        return _answer(conn, edit_job(conn), missing)

    return (
        call.transaction(call.job.partition, work) if dry_run else call.idempotent(call.job.partition, work)
    )


def pause(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/pause"""
    return _set_paused(call, True)


def resume(call: Call) -> ApiResponse:
    """POST /jobs/{jobId}/resume"""
    return _set_paused(call, False)


def _set_paused(call: Call, paused: bool) -> ApiResponse:
    expected, ref = call.if_match(), call.job

    def work(conn: Connection) -> ApiResponse:
        return _answer(conn, edits.set_paused(conn, ref, paused, call.body.reason, expected))

    return call.idempotent(ref.partition, work)


def delete(call: Call) -> ApiResponse:
    """DELETE /jobs/{jobId}"""
    query = call.query_as(DeleteQuery)
    cancel = query.runs == "cancel"
    if not query.force:
        _check_unused(call)
    expected = call.if_match()
    call.audited(
        call.job.partition,
        lambda conn: edits.remove(conn, call.job, expected, cancel_runs=cancel),
    )
    return ApiResponse(status=204)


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
    filters = query.model_dump(mode="json", exclude={"limit", "cursor", "partial"}) | {"list": "jobs"}
    before = None if query.cursor is None else uuid_of(cursors.decode(query.cursor, filters))
    rows, missing = listing.partial(call.settings.shards, job_filter, before, query.limit + 1)
    if missing and not query.partial:
        raise ApiError("shard_unavailable", missing[0].detail, fix=PARTIAL)
    cursor = cursors.encode(rows[query.limit - 1].job_id.hex, filters) if len(rows) > query.limit else None
    incomplete = {item.shard: item.detail for item in missing}
    more = {"incomplete": incomplete} if query.partial else {}
    shown = rows[: query.limit]
    last = last_runs(call.settings.shards, [job.job_id for job in shown])
    return page(
        call,
        [job_view(job) | {"lastRun": last_run_view(last.get(job.job_id))} for job in shown],
        cursor,
        more,
    )


OPERATIONS = (
    Operation(
        "createJob", "POST", "/jobs", create, "Create a job", tag="jobs", status=201, alternate_status=200,
        request=JobDocument, query=WriteQuery, response=JobOut, problems=("name_taken", *KEY_PROBLEMS),
        headers=("Location", "ETag"), idempotent=True,
    ),
    Operation(
        "listJobs", "GET", "/jobs", index, "List jobs, newest first", tag="jobs", query=JobQuery, response=JobPage,
        problems=("bad_cursor",), headers=("Link",),
    ),
    Operation(
        "getJob", "GET", "/jobs/{job_id}", read, "Get a job", tag="jobs", response=JobOut,
        problems=("not_found", "bad_header"), headers=("ETag",),
    ),
    Operation(
        "updateJob", "PATCH", "/jobs/{job_id}", patch, "Change a job (merge patch)", tag="jobs", request=PATCH,
        query=WriteQuery, response=JobOut,
        problems=("not_found", "stale_version", "workflow_id_taken", *KEY_PROBLEMS), headers=("ETag",),
        idempotent=True, conditional=True,
    ),
    Operation(
        "deleteJob", "DELETE", "/jobs/{job_id}", delete, "Delete a job and its trigger", tag="jobs", status=204,
        query=DeleteQuery, problems=("not_found", "stale_version", "bad_header", "job_in_use"), conditional=True,
    ),
    Operation(
        "pauseJob", "POST", "/jobs/{job_id}/pause", pause, "Pause a job", tag="jobs", request=ReasonBody,
        response=JobOut, problems=("not_found", "stale_version", *KEY_PROBLEMS), headers=("ETag",),
        idempotent=True, conditional=True,
    ),
    Operation(
        "resumeJob", "POST", "/jobs/{job_id}/resume", resume, "Resume a job from its next scheduled time",
        tag="jobs", request=ReasonBody, response=JobOut, problems=("not_found", "stale_version", *KEY_PROBLEMS),
        headers=("ETag",), idempotent=True, conditional=True,
    ),
)  # fmt: skip
