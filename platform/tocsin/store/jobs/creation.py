"""Create jobs: one statement inserts any number of them, with their triggers and the rows of other tables.

A job never exists without its trigger. A name is unique among the jobs of a namespace that are not deleted. The name
determines the partition, so the constraint is local to one shard, and concurrent inserts of the same name wait for
each other. Jobs and specs are inserted in a fixed order, so that two statements cannot deadlock on either.

Weakness: jobs that reuse the name of a deleted job are all in the same partition.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import Connection

from tocsin.errors import ConflictError
from tocsin.ids import new_job_id, partition_of
from tocsin.model.job import JobDocument
from tocsin.model.secret_reference import references
from tocsin.store.arrays import json_text
from tocsin.store.jobs import sql
from tocsin.store.jobs.next_trigger import HINT, checks_start, first_due, next_run_at
from tocsin.store.jobs.records import Job, columns, fires_singly, put_spec, wake
from tocsin.store.shards.transactions import database_now
from tocsin.store.triggers import specs


class NewJob(NamedTuple):
    """Job that is about to be created, with its row for `sql.INSERTS`."""

    job: Job
    row: dict[str, Any]
    is_due_soon: bool  # nodes must be notified


def json_columns(doc: JobDocument, document: dict[str, Any]) -> dict[str, Any]:
    """Return `records.columns` for a row in jsonb, in which the body must be a text to stay exact."""
    row = columns(doc, document)
    return row if row["json_body"] is None else row | {"json_body": json.dumps(row["json_body"])}


def new_job(doc: JobDocument, namespace: str, now: datetime, sort: str = "job") -> NewJob:
    """Return the job that is created `now`; `sort` is its value in `workflow_jobs`. Raises InvalidError."""
    job_id, document = new_job_id(namespace, doc.name, now), doc.document()
    row = {"partition_id": partition_of(job_id), "job_id": job_id, "namespace": namespace, "name": doc.name}
    row |= {"at": now, "sort": sort, **json_columns(doc, document)}
    if doc.schedule is not None:
        spec = specs.spec_of(doc.schedule, doc.catch_up)
        row |= {"spec": spec, "spec_id": specs.spec_id_of(spec)}
    if due := first_due(job_id, doc, now):
        row |= {"fire_at": due.fire_at, "scheduled_at": due.scheduled_at, "limited": fires_singly(doc)}
    if secrets := {name for name, _ in references(document["task"])}:
        row["secrets"] = sorted(secrets)
    if doc.after is not None:
        row["upstreams"] = sorted(set(doc.after.jobs))
    if doc.service_level is not None:
        row["levels"] = {level: round(limit * 1_000_000) for level, limit in doc.service_level.limits.items()}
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
    return NewJob(job, row, due is not None and due.fire_at - now <= HINT)


def create(conn: Connection, doc: JobDocument, namespace: str, sort: str = "job") -> Job:
    """Create one job. Raises like `create_all`."""
    return create_all(conn, [doc], namespace, sort)[0]


def create_all(conn: Connection, docs: Sequence[JobDocument], namespace: str, sort: str = "job") -> list[Job]:
    """Create jobs of one shard. Raises ConflictError `name_taken` and InvalidError; then the caller rolls back."""
    now = database_now(conn)
    new_jobs = [new_job(doc, namespace, now, sort) for doc in docs]
    inserted = set(conn.exec_driver_sql(sql.CREATE, (json_text([new.row for new in new_jobs]),)).scalars())
    for doc, new in zip(docs, new_jobs, strict=True):
        if new.job.job_id not in inserted:
            put_spec(conn, doc)  # raises if the cause is another spec with the same number
            raise ConflictError(
                f"a job named {doc.name!r} already exists",
                code="name_taken",
                fix=f"choose another name, or change the job with PATCH /jobs/name:{doc.name}",
            )
    if due_soon := next((new.job for new in new_jobs if new.is_due_soon), None):
        wake(conn, due_soon.partition)  # a node looks at all of its partitions
    return [new.job for new in new_jobs]
