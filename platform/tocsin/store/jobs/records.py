"""Stored jobs: references to them, and reading them. `creation` and `store/edits` write them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, Select, and_, case, func, select

from tocsin import schedules
from tocsin.errors import NotFoundError
from tocsin.ids import format_job_id, parse_job_id, partition_of, partition_of_name
from tocsin.model.defaults import completed, with_extras
from tocsin.model.job import NAME_PATTERN
from tocsin.model.status import TriggerKind
from tocsin.model.workflow_id import fix_for
from tocsin.schedules import Schedule
from tocsin.store.jobs.next_trigger import next_run_at
from tocsin.store.schema.tables import jobs, triggers
from tocsin.workflows.values.exact_json import task_with_body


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
    early_times: Sequence[datetime] = ()  # times that have run before they were due
    # Only in the result of an edit that has changed the times.
    replaced_schedule: Schedule | None = field(default=None, compare=False)

    @property
    def name(self) -> str:
        name: str = self.document["name"]
        return name

    @property
    def partition(self) -> int:
        return partition_of(self.job_id)

    def first_unused(self, at: datetime | None) -> datetime | None:
        """Return this scheduled time, or the following one if a run was already requested for it."""
        while at is not None and at in self.early_times:
            at = schedules.next_after(schedules.parse(self.document["schedule"]), at)
        return at


def parse_ref(text: str, namespace: str) -> JobRef:
    """Parse `job_…` or `name:<name>`. Raises NotFoundError for any other text."""
    name = text.removeprefix("name:")
    if name != text and (re.fullmatch(NAME_PATTERN, name) or not fix_for(name)):
        return JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)
    job_id = parse_job_id(text)
    if job_id is None:
        raise NotFoundError(f"{text[:80]!r} is not a valid job ID; use job_… or name:<name>")
    return JobRef(partition=partition_of(job_id), namespace=namespace, job_id=job_id)


def wake(conn: Connection, partition: int) -> None:
    """Notify the partition's owner of a new trigger, at the commit. If the message is lost, polling finds it."""
    conn.execute(select(func.pg_notify("tocsin", str(partition))))


def select_jobs() -> Select[Any]:
    """Return a SELECT of jobs with the scheduled time of their trigger; the caller adds conditions."""
    return select(
        jobs.c.job_id,
        jobs.c.definition,
        jobs.c.version,
        jobs.c.created_at,
        jobs.c.updated_at,
        case((jobs.c.json_version == jobs.c.version, jobs.c.json_body)).label("json_body"),
        jobs.c.extras,
        jobs.c.pause_reason,
        jobs.c.deleted_at,
        jobs.c.early_times,
        triggers.c.scheduled_at.label("stops_at"),
    ).outerjoin(
        triggers,
        and_(
            triggers.c.partition_id == jobs.c.partition_id,
            triggers.c.job_id == jobs.c.job_id,
            triggers.c.kind == str(TriggerKind.SCHEDULE),
        ),
    )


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
        early_times=row.early_times or (),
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
    return existing(
        ref, conn.execute(statement.with_for_update(of=jobs) if lock else statement).first(), deleted=deleted
    )


def get_or_deleted(conn: Connection, ref: JobRef) -> Job:
    """Return the job, or else the last deleted one of its name. Raises NotFoundError."""
    try:
        return get(conn, ref, deleted=True)
    except NotFoundError:
        if (deleted := deleted_namesake(conn, ref)) is None:
            raise
        return deleted


def existing(ref: JobRef, row: Row[Any] | None, *, deleted: bool) -> Job:
    """Return the job in the row that was read for `ref`. Raises NotFoundError."""
    if row is None:
        raise NotFoundError(f"{ref} not found")
    if row.deleted_at is not None and not deleted:
        raise NotFoundError(f"{ref} was deleted")
    return job_of(row)
