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
from tocsin.ids import format_job_id, partition_of_name
from tocsin.model.access import Scope
from tocsin.model.defaults import keep_extras, keep_unlimited
from tocsin.model.duration import Document, Flag, Whole
from tocsin.model.job import JobDocument
from tocsin.model.job_advice import job_warnings
from tocsin.model.problems import problems_under
from tocsin.model.responses import ErrorOut, Out
from tocsin.model.workflow_limits import lists_limits
from tocsin.store import jobs
from tocsin.store.access import audit
from tocsin.store.access.audit import Change
from tocsin.store.dependencies.uses import check_unused
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef, listing
from tocsin.store.jobs.next_trigger import first_scheduled_at
from tocsin.store.shards import Shard
from tocsin_api.http.query import WriteQuery
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, invalid, serialize
from tocsin_api.routes import quotas
from tocsin_api.routes.job_checks import channels_in_use, check_job, shift_warnings
from tocsin_api.routes.jobs import JobPage, job_view, rolled_back
from tocsin_api.routes.stopped_jobs import deletion_warnings, pause_warnings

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
    job_ids: dict[str, str] = Field(
        default_factory=dict,
        max_length=2 * MAX_JOBS,
        description="IDs of the jobs to update and delete, by name. If another job has taken one of these names, "
        "the request is refused.",
    )


class ApplyOut(Out):
    """Number of jobs that were created, updated, unchanged and removed."""

    created: int = 0
    updated: int = 0
    unchanged: int = 0
    removed: int = 0
    warnings: list[ErrorOut] = Field(
        [],
        description="Fields without effect, channels in use, and runs that continue, or are lost or doubled.",
    )


def look_up(call: Call) -> ApiResponse:
    """POST /jobs/lookup: returns the existing jobs, in no particular order."""
    rows: list[jobs.Job] = []
    for names in _by_shard(call, call.body.names, lambda name: name).values():
        partition = partition_of_name(call.namespace, names[0])
        rows += call.transaction(partition, partial(listing.by_names, namespace=call.namespace, names=names))
    return as_json(serialize(JobPage, items=[job_view(job) for job in rows], next_cursor=None))


def apply(call: Call) -> ApiResponse:
    """POST /jobs/apply; `dryRun` writes the jobs and rolls back."""
    body: ApplyBody = call.body
    _check(call, body)
    numbers = _by_shard(call, range(len(body.jobs)), lambda number: body.jobs[number].job.name)
    removals = _by_shard(call, dict.fromkeys(body.remove), lambda name: name)
    writes = []
    # In the order of the shards, so that concurrent requests meet at the first lock of the quota.
    for shard in filter({**numbers, **removals}.__contains__, call.settings.shards.shards):
        own = numbers.get(shard, [])
        removed = removals.get(shard, [])
        partition = _ref(call, removed[0] if removed else body.jobs[own[0]].job.name).partition
        planned = sum(body.jobs[number].version is None for number in {*range(len(body.jobs))} - {*own})
        planned -= quotas.counted_jobs(call, [_ref(call, name) for name in {*body.remove} - {*removed}])
        write = partial(_apply, call=call, numbers=own, removed=removed)
        writes.append((partition, quotas.within_quota(call, "jobs", partition, write, planned)))
    totals = Counter(created=0, updated=0, unchanged=0, removed=0)
    warnings = list[Problem]()
    for partition, work in writes:
        counts, shard_warnings = call.transaction(
            partition, partial(rolled_back, write=work) if call.query_as(WriteQuery).dry_run else work
        )
        totals.update(counts)
        warnings += shard_warnings
    if not call.query_as(WriteQuery).dry_run:
        warnings += channels_in_use(call, body.remove)
    return as_json(serialize(ApplyOut, **totals, warnings=warnings))


def _apply(
    conn: Connection, call: Call, numbers: list[int], removed: list[str]
) -> tuple[Counter[str], list[Problem]]:
    """Apply the part of a request that belongs to one shard; return the number of jobs by outcome, and warnings."""
    desired: dict[int, WantedJob] = {number: call.body.jobs[number] for number in numbers}
    raw_jobs = {number: call.raw_body["jobs"][number]["job"] for number in numbers}
    new = {number: item.job for number, item in desired.items() if item.version is None}
    updated = {number: item.job.name for number, item in desired.items() if number not in new}
    refs = _existing(conn, call, [*updated.values(), *removed]) if updated or removed else {}
    results: dict[int, tuple[jobs.Job, str]] = {}
    if new:
        created = jobs.create_all(conn, [*new.values()], call.namespace)
        results |= {number: (job, "created") for number, job in zip(new, created, strict=True)}
    edits = [
        job_edits.Edit(
            ref=refs.get(name) or _ref(call, name),
            change=partial(_merged, desired[number], raw_jobs[number]),
            pointer=f"#/jobs/{number}/job",
        )
        for number, name in updated.items()
    ]
    for number, (job, is_changed) in zip(
        updated, job_edits.edit_all(conn, edits) if edits else (), strict=True
    ):
        results[number] = job, "updated" if is_changed else "unchanged"
    counts = Counter(outcome for _, outcome in results.values())
    changes = []
    warnings = []
    for number, (job, outcome) in sorted(results.items()):
        if outcome != "unchanged":
            changes.append((job.partition, _change(call, job.name, raw_jobs[number])))
            warnings += [
                replace(warning, detail=f"{job.name}: {warning.detail}")
                for warning in job_warnings(job.document)
            ]
            warnings += pause_warnings(conn, job) if outcome == "updated" else []
            if (schedule := desired[number].job.schedule) is not None:
                warnings += shift_warnings(job, conn, schedule)
    removed_ids = []
    for name in removed:
        if name in refs and (removed_job := job_edits.remove(conn, refs[name])):
            removed_ids.append(removed_job.job_id)
            counts["removed"] += 1
            changes.append((refs[name].partition, _change(call, name)))
    audit.note(conn, changes)
    return counts, warnings + deletion_warnings(conn, removed_ids)


def _existing(conn: Connection, call: Call, names: list[str]) -> dict[str, JobRef]:
    """Return the jobs with these names. Raises StaleVersionError if one is not the job that the caller has read."""
    existing = listing.by_names(conn, call.namespace, names)
    for job in existing:
        if call.body.job_ids.get(job.name) not in (None, format_job_id(job.job_id)):
            raise StaleVersionError(job.version, f"{job.name} was deleted and created again")
    return {job.name: _ref(call, job.name, job.job_id) for job in existing}


def _by_shard(call: Call, items: Any, name_of: Callable[[Any], str]) -> dict[Shard, list[Any]]:
    groups: dict[Shard, list[Any]] = defaultdict(list)
    for item in items:
        groups[call.settings.shards.shard_of(partition_of_name(call.namespace, name_of(item)))].append(item)
    return groups


def _check(call: Call, body: ApplyBody) -> None:
    """Check what needs no lock, for all shards. Raises InvalidError with the problems of all jobs, ConflictError."""
    names = set(body.remove)
    problems = list[Problem]()
    for number, item in enumerate(body.jobs):
        try:
            with problems_under(f"#/jobs/{number}/job"):
                if item.job.name in names:
                    detail = f"{item.job.name} occurs more than once in jobs and remove"
                    raise invalid("#/name", "duplicate_name", detail, "write or remove each job once")
                names.add(item.job.name)
                check_job(call, item.job)
                if item.version is None:
                    first_scheduled_at(item.job, clock.now())
        except InvalidError as error:
            problems += error.problems
    if problems:
        raise InvalidError(problems)
    if body.remove:
        changed: dict[str, tuple[str, ...]] = {
            item.job.name: item.job.after.jobs if item.job.after else ()
            for item in body.jobs
            if "after" in item.job.model_fields_set  # otherwise, the job keeps its upstream jobs
        }
        check_unused(
            call.settings.shards, call.namespace, body.remove, changed | dict.fromkeys(body.remove, ())
        )


def _merged(desired: WantedJob, raw_job: Any, job: jobs.Job) -> JobDocument:
    """Return the desired job with what it keeps of the current one. Raises StaleVersionError."""
    doc = desired.job if lists_limits(raw_job) else keep_unlimited(desired.job, job.document)
    doc = keep_extras(doc, job.document)
    doc = doc.model_copy(update={"paused": job.document["paused"]}) if desired.keep_paused else doc
    # An equal job is accepted: an earlier copy of this request may have succeeded while its response was lost.
    if job.version != desired.version and not job_edits.is_unchanged(job.document, doc.document()):
        raise StaleVersionError(job.version, f"{job.name} has version {job.version}")
    return doc


def _change(call: Call, name: str, raw_job: Any = None) -> Change:
    return replace(call, raw_body=raw_job).audit_entry(f"/jobs/name:{name}")


def _ref(call: Call, name: str, job_id: UUID | None = None) -> JobRef:
    partition = partition_of_name(call.namespace, name)
    return JobRef(partition=partition, namespace=call.namespace, name=None if job_id else name, job_id=job_id)


OPERATIONS = (
    Operation(
        "lookUpJobs",
        "POST",
        "/jobs/lookup",
        look_up,
        "Get several jobs by name",
        tag="jobs",
        request=LookUpBody,
        response=JobPage,
        needs=Scope.READ,
    ),
    Operation(
        "applyJobs",
        "POST",
        "/jobs/apply",
        apply,
        "Create, update and delete jobs to match a set of documents",
        tag="jobs",
        request=ApplyBody,
        query=WriteQuery,
        response=ApplyOut,
        problems=("name_taken", "not_found", "stale_version", "job_in_use", "workflow_id_taken"),
    ),
)
