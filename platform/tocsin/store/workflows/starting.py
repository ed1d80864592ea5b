"""Start workflows without a schedule: each workflow is a separate job whose name is the workflow's ID.

The ID determines the partition and is unique there; the caller chooses what happens if it is in use. The job is
removed with the last of its runs (`store/schema/old_rows`), unless an edit has made it a declared job.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select, update

from tocsin.config.queues import queue_name
from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.defaults import known_extras
from tocsin.model.job import JobDocument
from tocsin.model.status import FINAL, Overlap, RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef, creation, sql, workflow_id_locks
from tocsin.store.runs import cancellation, earlier_starts, manual
from tocsin.store.schema.tables import jobs as jobs_table
from tocsin.store.schema.tables import runs, workflow_jobs
from tocsin.store.shards.arrays import json_text, run_arguments
from tocsin.store.shards.transactions import StaleReadError, database_now
from tocsin.store.transitions import details
from tocsin.store.workflows import lookup
from tocsin.workflows.engine.identity import hash_of
from tocsin.workflows.keywords import IfEnded, IfRunning
from tocsin.workflows.requests import id_rules


@dataclass(frozen=True, slots=True, kw_only=True)
class IdPolicy:
    """Handling of an ID that is in use by a running workflow, or by one that has ended."""

    if_running: IfRunning = "fail"
    if_ended: IfEnded = "start"
    request_key: str | None = None  # scope of the Idempotency-Key

    def start_key(self, namespace: str, workflow_id: str) -> str | None:
        """Return the origin of the ID's first run, which a repetition has too; None if none can be recognized."""
        if self.if_ended == "refuse":
            return hash_of(namespace, workflow_id)
        return self.request_key and hash_of(self.request_key, workflow_id)


def start(
    conn: Connection,
    doc: JobDocument,
    namespace: str,
    id_policy: IdPolicy,
    delay: timedelta = timedelta(0),
) -> tuple[RunKey, str | None]:
    """Start the workflow; return its run, and its function if it was already running.

    Raises ConflictError `workflow_id_taken`.
    """
    ref = JobRef(partition=partition_of_name(namespace, doc.name), namespace=namespace, name=doc.name)
    workflow_id_locks.lock_name(conn, namespace, doc.name)
    start_key = id_policy.start_key(namespace, doc.name)
    try:
        job = jobs.get(conn, ref)
    except NotFoundError:
        jobs.create(conn, doc, namespace, "started")
        return _start_run(conn, ref, doc, delay, start_key), None
    is_workflow = "workflow" in job.document["task"]
    last = _current_run(conn, job.job_id)
    if is_workflow and last and last[1] not in FINAL and id_policy.if_running == "use":
        return last[0], job.document["task"]["workflow"]["name"]
    # An edit by the previous release leaves the job marked as started.
    if not is_workflow or job.document.get("schedule") or not workflow_id_locks.is_started(conn, job.job_id):
        raise ConflictError(
            f"{doc.name} is the name of a declared job",
            code="workflow_id_taken",
            fix=f"choose another ID, or run that job with POST /jobs/name:{doc.name}/runs",
        )
    if last is not None:
        key, status = last
        id_rules.check(doc.name, key, status, id_policy.if_running, id_policy.if_ended)
        # The request's key may be that of an earlier run, after it has expired.
        previous = conn.execute(select(runs.c.start_key).where(manual.run_condition(key))).scalar()
        start_key = start_key and hash_of(start_key, previous or str(key))
        if status not in FINAL:
            cancellation.cancel(conn, key, id_rules.REPLACED)
    document = _replace_job(conn, job, doc, namespace)
    if last is not None:
        earlier_starts.keep_call(conn, last[0], job.document["task"], document["task"])
    of_job = (workflow_jobs.c.partition_id == ref.partition, workflow_jobs.c.job_id == job.job_id)
    conn.execute(update(workflow_jobs).where(*of_job).values(created_at=database_now(conn)))
    return _start_run(conn, ref, doc, delay, start_key), None


def _start_run(
    conn: Connection,
    ref: JobRef,
    doc: JobDocument,
    delay: timedelta,
    start_key: str | None,
) -> RunKey:
    """Insert the run, which is due after the delay, or waits in the queue of its concurrency limit."""
    limit_key = doc.limit_key and f"{ref.namespace}/{doc.limit_key}"
    dispatch = manual.Dispatch(None if delay else direct_queue(doc), delay, limit_key)
    key = manual.start(conn, ref, dispatch=dispatch)
    if start_key:
        conn.exec_driver_sql(details.SET_START_KEY, run_arguments(key) | {"start_key": start_key})
    return key


def _replace_job(conn: Connection, job: jobs.Job, doc: JobDocument, namespace: str) -> dict[str, Any]:
    """Overwrite the job of an ID that has no live run, and return its new document."""
    of_job = (jobs_table.c.partition_id == job.partition, jobs_table.c.job_id == job.job_id)
    version = select(jobs_table.c.version).where(*of_job, jobs_table.c.deleted_at.is_(None))
    if conn.scalar(version.with_for_update(key_share=True)) != job.version:
        raise StaleReadError  # a concurrent edit may have declared or deleted the job
    document = doc.document()
    if not job_edits.is_unchanged(job.document, document):
        row = creation.row_of(job.job_id, namespace, doc, document, None, database_now(conn), is_started=True)
        rows = json_text([row | {"version": job.version + 1, "workflow_kind": "started"}])
        conn.exec_driver_sql(sql.UPDATE, {"rows": rows, "count": 1, "extras": known_extras()})
    return document


def direct_queue(doc: JobDocument) -> str | None:
    """Return the queue whose workers may claim a new run before a node has sent it.

    None for a run with an overlap policy or a concurrency limit: it needs a node, which admits it.
    """
    needs_node = doc.limit_key is not None or doc.concurrency.overlap is not Overlap.ALLOW
    return None if needs_node else queue_name(doc.tier, doc.pool, kind=WORKFLOW)


def _current_run(conn: Connection, job_id: UUID) -> tuple[RunKey, RunStatus] | None:
    """Return the run that the job's name selects, with its status."""
    key = lookup.current_run(conn, job_id)
    status = key and conn.scalar(select(runs.c.status).where(manual.run_condition(key)))
    return (key, RunStatus(status)) if key and status else None
