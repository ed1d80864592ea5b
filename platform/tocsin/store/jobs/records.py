"""Stored jobs: their columns, their rows in other tables, and reading them. See `creation` and `store/job_edits`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, Select, Text, and_, case, cast, delete, func, select, update
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, insert

from tocsin.errors import NotFoundError
from tocsin.ids import format_job_id, parse_job_id, partition_of, partition_of_name
from tocsin.model.defaults import completed, known_extras, stored_parts, with_extras
from tocsin.model.job import NAME_PATTERN, JobDocument
from tocsin.model.status import Overlap, TriggerKind
from tocsin.store.jobs.next_trigger import HINT, Due, has_overlap_policy, next_run_at
from tocsin.store.schema.tables import checks, jobs, triggers, upstream_uses, workflow_jobs
from tocsin.store.triggers import specs
from tocsin.workflows.exact_json import changed_body, task_with_body

_MICROSECOND = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobRef:
    """Reference to a job by ID or by name; either determines the partition without a look-up."""

    partition: int
    namespace: str
    job_id: UUID | None = None
    name: str | None = None

    def __str__(self) -> str:
        return f"job {self.name!r}" if self.job_id is None else f"job {format_job_id(self.job_id)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """Stored job; `next_run_at` is the next scheduled time that is not excluded."""

    job_id: UUID
    document: dict[str, Any]
    version: int
    created_at: datetime
    updated_at: datetime
    pause_reason: str | None
    deleted_at: datetime | None
    next_run_at: datetime | None

    @property
    def name(self) -> str:
        name: str = self.document["name"]
        return name

    @property
    def partition(self) -> int:
        return partition_of(self.job_id)


def parse_ref(text: str, namespace: str) -> JobRef:
    """Parse `job_…` or `name:<name>`. Raises NotFoundError for any other text."""
    name = text.removeprefix("name:")
    if name != text and re.fullmatch(NAME_PATTERN, name):
        return JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)
    job_id = parse_job_id(text)
    if job_id is None:
        raise NotFoundError(f"{text[:80]!r} is not a valid job ID; use job_… or name:<name>")
    return JobRef(partition=partition_of(job_id), namespace=namespace, job_id=job_id)


def columns(doc: JobDocument, document: dict[str, Any]) -> dict[str, Any]:
    """Return the columns of `jobs`, except for version and spec; `document` is `doc.document()`."""
    definition, extras = stored_parts(document)
    return {
        "json_body": changed_body(document["task"]),
        "owner": doc.owner,
        "labels": doc.labels,
        "definition": definition,
        "extras": extras or None,
        "jitter_us": _jitter(doc),
        "task_kind": doc.task.kind,
        "tier": str(doc.tier),
        "pool": doc.pool,
        "timeout_us": round(doc.timeout_sec * 1_000_000),
        # A shared concurrency limit replaces the job's own overlap policy.
        "overlap": str(doc.concurrency.overlap if has_overlap_policy(doc) else Overlap.ALLOW),
        "gate": doc.limit_key,
        "max_running": doc.concurrency.max,
        "queue_limit": doc.concurrency.queue_limit,
        "paused": doc.paused,
    }


def changed_extras(doc: JobDocument) -> Any:
    """Return the value of `jobs.extras` after an edit: what a newer release has stored there stays."""
    unknown_extras = func.coalesce(jobs.c.extras, cast({}, JSONB)).op("-")(cast(known_extras(), ARRAY(Text)))
    return func.nullif(unknown_extras.concat(cast(stored_parts(doc.document())[1], JSONB)), cast({}, JSONB))


def _jitter(doc: JobDocument) -> int:
    return 0 if doc.schedule is None else doc.schedule.jitter // _MICROSECOND


def put_workflow(conn: Connection, job_id: UUID) -> None:
    """Add a job to the list of workflows."""
    row = {"partition_id": partition_of(job_id), "job_id": job_id, "sort": "job"}
    conn.execute(insert(workflow_jobs).values(row).on_conflict_do_nothing())


def put_upstreams(conn: Connection, job_id: UUID, namespace: str, doc: JobDocument) -> None:
    """Store after which jobs a job runs. Index: upstream_uses_pkey."""
    of_job = and_(upstream_uses.c.partition_id == partition_of(job_id), upstream_uses.c.job_id == job_id)
    conn.execute(delete(upstream_uses).where(of_job))
    if doc.after is not None:
        row = {"partition_id": partition_of(job_id), "job_id": job_id, "namespace": namespace}
        conn.execute(insert(upstream_uses).values([{**row, "name": name} for name in set(doc.after.jobs)]))


def put_checks(conn: Connection, job_id: UUID, doc: JobDocument, now: datetime) -> None:
    """Store the checks of the job's service level. Scheduled times before the first of them do not count.

    A node looks at the job soon, because an edit may have changed its next time. Index: checks_pkey.
    """
    limits = doc.service_level.limits if doc.service_level else {}
    partition = partition_of(job_id)
    of_job = and_(checks.c.partition_id == partition, checks.c.job_id == job_id)
    conn.execute(delete(checks).where(of_job, checks.c.level.not_in(limits)))
    for level, seconds in limits.items():
        key = {"partition_id": partition, "job_id": job_id, "level": level}
        changed = {"within_us": round(seconds * 1_000_000), "check_at": now}
        added = insert(checks).values({**key, **changed, "checked_to": now})
        conn.execute(added.on_conflict_do_update(index_elements=list(key), set_=changed))


def put_spec(conn: Connection, doc: JobDocument) -> int | None:
    """Store the document's spec and return its number; None if the document has no schedule."""
    return None if doc.schedule is None else specs.put(conn, doc.schedule, doc.catch_up)


def fires_singly(doc: JobDocument) -> bool:
    """Return `triggers.limited`: whether an overlap policy or upstream jobs may hold a run back."""
    return has_overlap_policy(doc) or doc.after is not None


def put_schedule_trigger(
    conn: Connection,
    job_id: UUID,
    doc: JobDocument,
    due: Due,
    *,
    version: int,
    spec_id: int | None,
    now: datetime,
    instead: Any = None,
) -> None:
    """Insert the job's schedule trigger, or update the one that `instead` selects.

    Notifies the partition's owner if the trigger is due soon.
    """
    row = {
        "fire_at": due.fire_at,
        "scheduled_at": due.scheduled_at,
        "job_version": version,
        "spec_id": spec_id,
        "jitter_us": _jitter(doc),
        "limited": fires_singly(doc),
    }
    if instead is None:
        row |= {"partition_id": partition_of(job_id), "job_id": job_id, "kind": str(TriggerKind.SCHEDULE)}
        conn.execute(insert(triggers).values(row))
    else:
        conn.execute(update(triggers).where(instead).values(row))
    if due.fire_at - now <= HINT:
        wake(conn, partition_of(job_id))


def wake(conn: Connection, partition: int) -> None:
    """Notify the partition's owner of a new trigger, at the commit. If the message is lost, polling finds it."""
    conn.execute(select(func.pg_notify("tocsin", str(partition))))


def select_jobs() -> Select[Any]:
    """Return a SELECT of jobs with the scheduled time of their trigger; the caller adds conditions."""
    return select(
        jobs.c.job_id, jobs.c.definition, jobs.c.version, jobs.c.created_at, jobs.c.updated_at,
        case((jobs.c.json_version == jobs.c.version, jobs.c.json_body)).label("json_body"),
        jobs.c.extras, jobs.c.pause_reason, jobs.c.deleted_at, triggers.c.scheduled_at.label("stops_at"),
    ).outerjoin(
        triggers,
        and_(
            triggers.c.partition_id == jobs.c.partition_id,
            triggers.c.job_id == jobs.c.job_id,
            triggers.c.kind == str(TriggerKind.SCHEDULE),
        ),
    )  # fmt: skip


def job_of(row: Row[Any]) -> Job:
    """Return the job in a row of `select_jobs`."""
    document = with_extras(completed(row.definition), row.extras)
    return Job(
        job_id=row.job_id,
        document={**document, "task": task_with_body(document["task"], row.json_body)},
        version=row.version,
        created_at=row.created_at,
        updated_at=row.updated_at,
        pause_reason=row.pause_reason,
        deleted_at=row.deleted_at,
        next_run_at=next_run_at(document, row.stops_at),
    )


def matching(ref: JobRef) -> Any:
    """Return the condition that selects the job. A name does not match deleted jobs."""
    in_namespace = and_(jobs.c.partition_id == ref.partition, jobs.c.namespace == ref.namespace)
    if ref.job_id is not None:
        return and_(in_namespace, jobs.c.job_id == ref.job_id)
    return and_(in_namespace, jobs.c.name == ref.name, jobs.c.deleted_at.is_(None))


def deleted_namesake(conn: Connection, ref: JobRef, created_by: datetime | None = None) -> Job | None:
    """Return the last deleted job with the name of `ref` that was created by this time. Index: jobs_deleted_name."""
    named = (jobs.c.partition_id == ref.partition, jobs.c.namespace == ref.namespace, jobs.c.name == ref.name)
    statement = select_jobs().where(*named, jobs.c.deleted_at.is_not(None))
    if created_by is not None:
        statement = statement.where(jobs.c.created_at <= created_by)
    row = conn.execute(statement.order_by(jobs.c.deleted_at.desc()).limit(1)).first()
    return None if row is None else job_of(row)


def get(conn: Connection, ref: JobRef, *, deleted: bool = False, lock: bool = False) -> Job:
    """Return the job, locked if `lock` is set. Raises NotFoundError.

    A deleted job is returned only for its ID, and only if `deleted` is set. Index: jobs_pkey or jobs_name,
    triggers_job.
    """
    statement = select_jobs().where(matching(ref))
    row = conn.execute(statement.with_for_update(of=jobs) if lock else statement).first()
    if row is None:
        raise NotFoundError(f"{ref} not found")
    if row.deleted_at is not None and not deleted:
        raise NotFoundError(f"{ref} was deleted")
    return job_of(row)
