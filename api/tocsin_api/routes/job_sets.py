"""Bulk lookup of jobs by name, and declarative updates of jobs from a set of documents.

Each shard applies its part of a request in one transaction: all of its jobs are written, or none. Everything that can
be validated without writing is validated first, for all shards.

Weakness: with several shards, one may have committed before another one fails. Repeating the request completes it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID

from pydantic import Field
from sqlalchemy import Connection

from tocsin import clock
from tocsin.errors import InvalidError, Problem, StaleVersionError
from tocsin.ids import partition_of_name
from tocsin.model.access import Scope
from tocsin.model.defaults import keep_extras, keep_unlimited
from tocsin.model.duration import Document, Flag, Whole
from tocsin.model.job import JobDocument
from tocsin.model.responses import ErrorOut, Out
from tocsin.model.workflow_limits import lists_limits
from tocsin.schedules import AtSchedule, CalendarSchedule
from tocsin.store import job_edits, job_set_edits, jobs
from tocsin.store.access import audit
from tocsin.store.access.audit import Change
from tocsin.store.dependencies.uses import check_unused
from tocsin.store.jobs import JobRef, listing
from tocsin.store.jobs.next_trigger import first_scheduled_at
from tocsin.store.shards import Shard
from tocsin.store.triggers import specs
from tocsin_api.http.operation import Operation
from tocsin_api.http.query import WriteQuery
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.routes import quotas
from tocsin_api.routes.job_checks import check_job
from tocsin_api.routes.job_warnings import lost_shift
from tocsin_api.routes.jobs import JobPage, job_view

MAX_JOBS = 1000  # jobs per request


class LookUpBody(Document):
    """Names of the jobs to return."""

    names: tuple[str, ...] = Field(min_length=1, max_length=MAX_JOBS, description="Unique names.")


class WantedJob(Document):
    """Desired state of a job."""

    job: JobDocument
    version: Whole | None = Field(None, description="Current version of the job; null for a new job.")
    keep_paused: Flag = Field(False, description="Keep the job's current `paused` value.")


class ApplyBody(Document):
    """Jobs to create, update and delete."""

    jobs: tuple[WantedJob, ...] = Field((), max_length=MAX_JOBS, description="Jobs to create or update.")
    remove: tuple[str, ...] = Field((), max_length=MAX_JOBS, description="Names of jobs to delete.")


class ApplyOut(Out):
    """Number of jobs that were created, updated, unchanged and removed."""

    created: int = 0
    updated: int = 0
    unchanged: int = 0
    removed: int = 0
    warnings: list[ErrorOut] = Field(
        [], description="Runs of the created and updated jobs that a shift has moved into the past."
    )


def look_up(call: Call) -> ApiResponse:
    """POST /jobs/lookup: returns the existing jobs, in no particular order."""
    rows: list[jobs.Job] = []
    for names in _by_shard(call, call.body.names, lambda name: name).values():
        partition = partition_of_name(call.namespace, names[0])
        rows += call.transaction(partition, partial(listing.by_names, namespace=call.namespace, names=names))
    return as_json(serialize(JobPage, items=[job_view(job) for job in rows], next_cursor=None))


def apply(call: Call) -> ApiResponse:
    """POST /jobs/apply; `dryRun` validates everything that can be validated without writing."""
    body: ApplyBody = call.body
    for number, desired in enumerate(body.jobs):
        _check(call, f"#/jobs/{number}/job", desired)
    if body.remove:
        changed: dict[str, tuple[str, ...]] = {
            desired.job.name: desired.job.after.jobs if desired.job.after else ()
            for desired in body.jobs
            if "after" in desired.job.model_fields_set  # otherwise, the job keeps its upstream jobs
        }
        changed |= dict.fromkeys(body.remove, ())
        check_unused(call.settings.shards, call.namespace, body.remove, changed)
    if refusal := _quota_refusal(call, body):
        raise refusal
    totals, warnings = Counter(created=0, updated=0, unchanged=0, removed=0), list[Problem]()
    if call.query_as(WriteQuery).dry_run:
        return as_json(serialize(ApplyOut, **totals, warnings=warnings))
    raw_jobs = call.raw_body["jobs"] if body.jobs else []
    jobs_by_shard = _by_shard(call, [*zip(body.jobs, raw_jobs, strict=True)], lambda pair: pair[0].job.name)
    removals_by_shard = _by_shard(call, body.remove, lambda name: name)
    for shard in {**jobs_by_shard, **removals_by_shard}:
        desired_jobs, removed = jobs_by_shard.get(shard, []), removals_by_shard.get(shard, [])
        first = desired_jobs[0][0].job.name if desired_jobs else removed[0]
        counts, shard_warnings = call.transaction(
            partition_of_name(call.namespace, first),
            partial(_apply, call=call, desired=desired_jobs, removed=removed),
        )
        totals.update(counts)
        warnings += shard_warnings
    return as_json(serialize(ApplyOut, **totals, warnings=warnings))


def _quota_refusal(call: Call, body: ApplyBody) -> ApiError | None:
    rescheduled = [
        _ref(call, item.job.name)
        for item in body.jobs
        if item.version is not None
        and not (isinstance(item.job.schedule, AtSchedule) and item.job.schedule.instant < clock.now())
    ]
    return quotas.refusal(
        call, sum(item.version is None for item in body.jobs) - len(body.remove), rescheduled
    )


def _apply(
    conn: Connection, call: Call, desired: list[tuple[WantedJob, Any]], removed: list[str]
) -> tuple[dict[str, int], list[Problem]]:
    """Apply the part of a request that belongs to one shard; return the number of jobs by outcome, and warnings.

    `desired` has each job with its raw document, which the audit log records.
    """
    counts: dict[str, int] = defaultdict(int)
    changes: list[tuple[int, Change]] = []
    warnings: list[Problem] = []
    existing_names = [*removed, *(item.job.name for item, _ in desired if item.version is not None)]
    existing = listing.by_names(conn, call.namespace, existing_names) if existing_names else []
    refs = {job.name: _ref(call, job.name, job.job_id) for job in existing}
    new_docs = [item.job for item, _ in desired if item.version is None]
    if new_docs:
        jobs.create_all(conn, new_docs, call.namespace)
    occurrences = Counter(item.job.name for item, _ in desired)
    ids = {job.name: job.job_id for job in existing if occurrences[job.name] == 1}
    updates = {
        ids[item.job.name]: partial(_updated, item, raw) for item, raw in desired if item.job.name in ids
    }
    edited = job_set_edits.edit_plain(conn, updates) if updates else set()
    singly = {item.job.name for item, _ in desired if item.version and ids.get(item.job.name) not in edited}
    # Sorted, so that two updates cannot deadlock on each other's new specs.
    for item, raw_job in sorted(
        desired, key=lambda pair: _spec_of(pair[0].job) if pair[0].job.name in singly else 0
    ):
        name = item.job.name
        ref = refs.get(name) or _ref(call, name)
        if item.version is None:
            outcome = "created"
        else:
            outcome = "updated" if ref.job_id in edited else _update(conn, item, raw_job, ref)
        counts[outcome] += 1
        if outcome != "unchanged":
            changes.append((ref.partition, _change(call, name, raw_job["job"])))
            if isinstance(item.job.schedule, CalendarSchedule):
                warnings += lost_shift(jobs.get(conn, ref), conn, item.job.schedule)
    for name in removed:
        if name in refs and job_edits.remove(conn, refs[name]) is not None:
            counts["removed"] += 1
            changes.append((refs[name].partition, _change(call, name)))
    audit.note(conn, changes)
    return counts, warnings


def _by_shard(call: Call, items: Any, name_of: Callable[[Any], str]) -> dict[Shard, list[Any]]:
    groups: dict[Shard, list[Any]] = defaultdict(list)
    for item in items:
        groups[call.settings.shards.shard_of(partition_of_name(call.namespace, name_of(item)))].append(item)
    return groups


def _check(call: Call, pointer: str, desired: WantedJob) -> None:
    """Raise InvalidError under the same conditions as POST /jobs, with pointers into this body."""
    try:
        check_job(call, desired.job)
        if desired.version is None:
            first_scheduled_at(desired.job, clock.now())
    except InvalidError as error:
        problems = [
            replace(problem, pointer=pointer + problem.pointer.removeprefix("#"))
            for problem in error.problems
        ]
        raise InvalidError(problems) from None


def _merged(desired: WantedJob, raw_job: Any, current: dict[str, Any]) -> JobDocument:
    """Return the desired job with what it keeps of the current one."""
    doc = desired.job if lists_limits(raw_job["job"]) else keep_unlimited(desired.job, current)
    complete = keep_extras(doc, current)
    return complete.model_copy(update={"paused": current["paused"]}) if desired.keep_paused else complete


def _updated(desired: WantedJob, raw_job: Any, job: jobs.Job) -> JobDocument | None:
    return _merged(desired, raw_job, job.document) if job.version == desired.version else None


def _update(conn: Connection, desired: WantedJob, raw_job: Any, ref: JobRef) -> str:
    """Update one job, and return the outcome."""
    merged = partial(_merged, desired, raw_job)
    try:
        job = job_edits.edit(conn, ref, merged, lambda version: version == desired.version)
    except StaleVersionError:
        current = jobs.get(conn, ref).document
        if current == merged(current).document():
            return "unchanged"  # an earlier copy of this request succeeded, but its response was lost
        raise
    return "unchanged" if job.version == desired.version else "updated"


def _spec_of(doc: JobDocument) -> int:
    return specs.spec_id_of(specs.spec_of(doc.schedule, doc.catch_up)) if doc.schedule else 0


def _change(call: Call, name: str, raw_job: Any = None) -> Change:
    return replace(call, raw_body=raw_job).audit_entry(f"/jobs/name:{name}")


def _ref(call: Call, name: str, job_id: UUID | None = None) -> JobRef:
    partition = partition_of_name(call.namespace, name)
    return JobRef(partition=partition, namespace=call.namespace, name=None if job_id else name, job_id=job_id)


OPERATIONS = (
    Operation(
        "lookUpJobs", "POST", "/jobs/lookup", look_up, "Get several jobs by name", tag="jobs", request=LookUpBody,
        response=JobPage, needs=Scope.READ,
    ),
    Operation(
        "applyJobs", "POST", "/jobs/apply", apply, "Create, update and delete jobs to match a set of documents",
        tag="jobs", request=ApplyBody, query=WriteQuery, response=ApplyOut,
        problems=("name_taken", "not_found", "stale_version", "job_in_use", "workflow_id_taken"),
    ),
)  # fmt: skip
