"""Create jobs: one statement inserts any number of them, with their triggers and the rows of other tables.

Edits write the same rows (`row_of`).

A job never exists without its trigger. A name is unique among the jobs of a namespace that are not deleted. The name
determines the partition, so the constraint is local to one shard, and concurrent inserts of the same name wait for
each other. Jobs and specs are inserted in a fixed order, so that two statements cannot deadlock on either.

Jobs with the same schedule (without its jitter) and catch-up policy share a *spec*. Its number is a hash of its
canonical text, so it is the same in every shard, and two processes that write it concurrently write the same row.
`store/schema/old_rows` deletes unused specs.

Weakness: jobs that reuse the name of a deleted job are all in the same partition.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select
from sqlalchemy.dialects.postgresql import insert

from tocsin import schedules
from tocsin.errors import ConflictError, TocsinError
from tocsin.ids import new_job_id, partition_of
from tocsin.model.defaults import stored, stored_parts
from tocsin.model.job import CatchUpPolicy, JobDocument
from tocsin.model.secret_reference import references
from tocsin.model.status import Overlap
from tocsin.store.jobs import sql
from tocsin.store.jobs.next_trigger import HINT, Due, checks_start, first_due, has_overlap_policy, next_run_at
from tocsin.store.jobs.records import Job, wake
from tocsin.store.schema.tables import specs
from tocsin.store.shards.arrays import json_text
from tocsin.store.shards.transactions import database_now
from tocsin.workflows.values.exact_json import body_of, changed_body, outline_of
from tocsin.workflows.values.json_text import encode_json

_MICROSECOND = timedelta(microseconds=1)


def new_job(
    doc: JobDocument,
    namespace: str,
    now: datetime,
    workflow_kind: str = "job",
    position: int | None = None,
    since: datetime | None = None,
) -> tuple[Job, dict[str, Any]]:
    """Return the job that is created `now`, and its row. Raises InvalidError.

    `workflow_kind` is `job`, `started` or `hidden`; see the table `workflow_jobs`. The schedule counts from `since`
    if that is earlier.
    """
    job_id = new_job_id(namespace, doc.name, now, position)
    document = doc.document()
    due = first_due(job_id, doc, min(since or now, now))
    row = row_of(job_id, namespace, doc, document, due, now, is_started=workflow_kind == "started")
    row |= {"workflow_kind": workflow_kind, "version": 1}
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


def create(conn: Connection, doc: JobDocument, namespace: str, workflow_kind: str = "job") -> Job:
    """Create one job. Raises like `create_all`."""
    return create_all(conn, [doc], namespace, workflow_kind)[0]


def create_all(
    conn: Connection,
    docs: Sequence[JobDocument],
    namespace: str,
    workflow_kind: str = "job",
    since: datetime | None = None,
) -> list[Job]:
    """Create jobs of one shard. Raises ConflictError `name_taken` and InvalidError; then the caller rolls back."""
    now = database_now(conn)
    new_jobs = [
        new_job(doc, namespace, now, workflow_kind, position, since) for position, doc in enumerate(docs)
    ]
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


def row_of(
    job_id: UUID,
    namespace: str,
    doc: JobDocument,
    document: dict[str, Any],
    due: Due | None,
    now: datetime,
    *,
    is_started: bool = False,
) -> dict[str, Any]:
    """Return the row of a new or edited job for the statements in `sql`; `document` is `doc.document()`."""
    definition, extras = stored_parts(document)
    if is_started and (outline := outline_of(definition["task"])):  # see `attempts/large_tasks`
        definition = definition | {"task": outline}
        body = body_of(document["task"])
    else:
        body = changed_body(document["task"])
    spec = doc.schedule and spec_of(doc.schedule, doc.catch_up)
    limits = doc.service_level.limits if doc.service_level else {}
    row = {
        "partition_id": partition_of(job_id),
        "job_id": job_id,
        "namespace": namespace,
        "name": doc.name,
        "at": now,
        "json_body": None if body is None else encode_json(body).decode(),  # jsonb would change it
        "owner": doc.owner,
        "labels": doc.labels,
        "definition": definition,
        "extras": extras or None,
        "jitter_us": doc.schedule.jitter // _MICROSECOND if doc.schedule else 0,
        "task_kind": doc.task.kind,
        "tier": str(doc.tier),
        "pool": doc.pool,
        "timeout_us": round(doc.timeout_sec * 1_000_000),
        # A shared concurrency limit replaces the job's own overlap policy.
        "overlap": str(doc.concurrency.overlap if has_overlap_policy(doc) else Overlap.ALLOW),
        "concurrency_key": doc.limit_key,
        "max_running": doc.concurrency.max,
        "queue_limit": doc.concurrency.queue_limit,
        "paused": doc.paused,
        "spec": spec,
        "spec_id": spec and spec_id_of(spec),
        "secrets": sorted({name for name, _ in references(document["task"])}),
        "upstreams": sorted(set(doc.after.jobs)) if doc.after else [],
        "levels": {level: round(seconds * 1_000_000) for level, seconds in limits.items()},
    }
    if due is not None:
        # An overlap policy or upstream jobs may hold a run back.
        needs_admission = has_overlap_policy(doc) or doc.after is not None
        row |= {"fire_at": due.fire_at, "scheduled_at": due.scheduled_at, "needs_admission": needs_admission}
    return row


def is_due_soon(row: dict[str, Any]) -> bool:
    """Return whether nodes must be notified of the trigger in a result of `row_of`."""
    return "fire_at" in row and row["fire_at"] - row["at"] <= HINT


class SpecCollisionError(TocsinError):
    """Two different specs with the same number; with 64 bits this is not expected to happen."""

    code = "internal"


def spec_of(schedule: schedules.Schedule, catch_up: CatchUpPolicy) -> dict[str, Any]:
    """Return the JSON of a spec, as firing reads it."""
    return {"schedule": schedules.timing(schedule), "catchUp": stored(catch_up)}


def spec_id_of(spec: dict[str, Any]) -> int:
    """Return the number of a spec: 64 bits, signed as in Postgres."""
    text = json.dumps(spec, separators=(",", ":"), sort_keys=True)
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big", signed=True)


def put_spec(conn: Connection, doc: JobDocument) -> int | None:
    """Insert the document's spec if it is missing; return its number, or None if there is no schedule.

    Index: specs_pkey. Reads first, so that jobs with a known spec write nothing here and wait for no lock.
    """
    if doc.schedule is None:
        return None
    spec = spec_of(doc.schedule, doc.catch_up)
    spec_id = spec_id_of(spec)
    existing = _read_spec(conn, spec_id)
    if existing is None:
        insertion = (
            insert(specs).values(spec_id=spec_id, spec=spec).on_conflict_do_nothing().returning(specs.c.spec)
        )
        existing = conn.execute(insertion).scalar_one_or_none() or _read_spec(conn, spec_id)
    if existing != spec:
        raise SpecCollisionError(f"spec {spec_id} is {existing}, not {spec}")
    return spec_id


def _read_spec(conn: Connection, spec_id: int) -> Any:
    return conn.execute(select(specs.c.spec).where(specs.c.spec_id == spec_id)).scalar_one_or_none()
