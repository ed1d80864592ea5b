"""Create jobs: one statement inserts any number of them, with their triggers and the rows of other tables.

A job never exists without its trigger. A name is unique among the jobs of a namespace that are not deleted. The name
determines the partition, so the constraint is local to one shard, and concurrent inserts of the same name wait for
each other. Jobs and specs are inserted in a fixed order, so that two statements cannot deadlock on either.

Weakness: jobs that reuse the name of a deleted job are all in the same partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Connection

from tocsin.errors import ConflictError
from tocsin.ids import new_job_id
from tocsin.model.job import JobDocument
from tocsin.store.arrays import json_text
from tocsin.store.jobs import sql
from tocsin.store.jobs.next_trigger import checks_start, first_due, next_run_at
from tocsin.store.jobs.records import Job, is_due_soon, put_spec, row_of, wake
from tocsin.store.shards.transactions import database_now


def new_job(
    doc: JobDocument, namespace: str, now: datetime, sort: str = "job", position: int | None = None
) -> tuple[Job, dict[str, Any]]:
    """Return the job that is created `now`, and its row; `sort` is for `workflow_jobs`. Raises InvalidError."""
    job_id, document = new_job_id(namespace, doc.name, now, position), doc.document()
    due = first_due(job_id, doc, now)
    row = row_of(job_id, namespace, doc, document, due, now) | {"sort": sort, "version": 1}
    if doc.service_level is not None:
        row["checked_to"] = checks_start(doc, due, now)
    job = Job(
        job_id=job_id,
        document=document,
        version=1,
        created_at=now,
        updated_at=now,
        pause_reason=None,
        deleted_at=None,
        next_run_at=next_run_at(document, due.scheduled_at if due else None),
    )
    return job, row


def create(conn: Connection, doc: JobDocument, namespace: str, sort: str = "job") -> Job:
    """Create one job. Raises like `create_all`."""
    return create_all(conn, [doc], namespace, sort)[0]


def create_all(conn: Connection, docs: Sequence[JobDocument], namespace: str, sort: str = "job") -> list[Job]:
    """Create jobs of one shard. Raises ConflictError `name_taken` and InvalidError; then the caller rolls back."""
    now = database_now(conn)
    new_jobs = [new_job(doc, namespace, now, sort, position) for position, doc in enumerate(docs)]
    inserted = set(conn.exec_driver_sql(sql.CREATE, (json_text([row for _, row in new_jobs]),)).scalars())
    for doc, (job, _) in zip(docs, new_jobs, strict=True):
        if job.job_id not in inserted:
            put_spec(conn, doc)  # raises if the cause is another spec with the same number
            raise ConflictError(
                f"a job named {doc.name!r} already exists",
                code="name_taken",
                fix=f"choose another name, or change the job with PATCH /jobs/name:{doc.name}",
            )
    if due_soon := next((job for job, row in new_jobs if is_due_soon(row)), None):
        wake(conn, due_soon.partition)  # a node looks at all of its partitions
    return [job for job, _ in new_jobs]
