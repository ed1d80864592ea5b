"""Start workflows without a schedule: each workflow is a separate job whose name is the workflow's ID.

The ID determines the partition and is unique there; the caller chooses what happens if it is in use. The job is
removed with the last of its runs (`store/schema/old_rows`), unless an edit has made it a declared job.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal

from sqlalchemy import Connection, exists, func, literal_column, or_, select, union_all, update

from tocsin.config.queues import queue_name
from tocsin.config.task_kinds import WORKFLOW
from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.job import JobDocument
from tocsin.model.status import FINAL, Overlap, RunStatus
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef, workflow_id_locks
from tocsin.store.runs import cancellation, earlier_starts, manual
from tocsin.store.runs.manual import key_of
from tocsin.store.schema.tables import live_runs, runs, workflow_jobs
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.shards.transactions import StaleReadError, database_now, driver
from tocsin.store.transitions import details
from tocsin.workflows.identity import hash_of

IfRunning = Literal["fail", "use", "terminate"]
IfEnded = Literal["start", "failed", "refuse"]
_HORIZON_AGE = timedelta(days=3)  # at most, while a node maintains the database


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
    retention: timedelta,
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
        return _start_run(conn, ref, doc, retention, delay, start_key), None
    is_workflow, last = "workflow" in job.document["task"], _current_run(conn, job)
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
        _check_policy(doc.name, key, status, id_policy)
        # The request's key may be that of an earlier run, after it has expired.
        previous = conn.execute(select(runs.c.start_key).where(manual.run_condition(key))).scalar()
        start_key = start_key and hash_of(start_key, previous or str(key))
        if status not in FINAL:
            cancellation.cancel(conn, key, "another workflow was started with its ID")
    edited = job_edits.edit(
        conn, ref, lambda _: doc.document(), lambda version: _unchanged(job, version), declares=False
    )
    if last is not None:
        earlier_starts.keep_call(conn, last[0], job.document["task"], edited.document["task"])
    of_job = (workflow_jobs.c.partition_id == ref.partition, workflow_jobs.c.job_id == job.job_id)
    conn.execute(update(workflow_jobs).where(*of_job).values(created_at=database_now(conn)))
    return _start_run(conn, ref, doc, retention, delay, start_key), None


def _start_run(
    conn: Connection,
    ref: JobRef,
    doc: JobDocument,
    retention: timedelta,
    delay: timedelta,
    start_key: str | None,
) -> RunKey:
    """Insert the run, which is due after the delay, or waits in the queue of its concurrency limit."""
    limit_key = doc.limit_key and f"{ref.namespace}/{doc.limit_key}"
    dispatch = manual.Dispatch(None if delay else direct_queue(doc), delay, limit_key)
    key = manual.start(conn, ref, retention=retention, dispatch=dispatch)
    if start_key:
        conn.exec_driver_sql(details.SET_START_KEY, run_arguments(key) | {"start_key": start_key})
    return key


def _unchanged(job: jobs.Job, version: int) -> bool:
    """Return True, or restart the transaction: a concurrent edit may have declared the job."""
    if version != job.version:
        raise StaleReadError
    return True


def direct_queue(doc: JobDocument) -> str | None:
    """Return the queue whose workers may claim a new run before a node has sent it.

    None for a run with an overlap policy or a concurrency limit: it needs a node, which admits it.
    """
    needs_node = doc.limit_key is not None or doc.concurrency.overlap is not Overlap.ALLOW
    return None if needs_node else queue_name(doc.tier, doc.pool, kind=WORKFLOW)


def _check_policy(name: str, key: RunKey, status: RunStatus, id_policy: IdPolicy) -> None:
    """Raise ConflictError if the policy rejects a new run after this one."""
    running = status not in FINAL
    rejected = id_policy.if_running == "fail" if running else id_policy.if_ended == "refuse"
    if not running and id_policy.if_ended == "failed" and status == RunStatus.SUCCEEDED:
        rejected = True
    if rejected:
        raise ConflictError(
            f"workflow {name} {'is already running' if running else 'has already ended'}: {key} is {status}",
            code="workflow_id_taken",
            fix="choose another ID, or set ifRunning to use or terminate"
            if running
            else "choose another ID, or set ifEnded to start",
        )


def latest(conn: Connection, ref: JobRef) -> tuple[RunKey, RunStatus] | None:
    """Return the run that the workflow's ID selects, with its status; None without runs. Raises NotFoundError."""
    return _current_run(conn, jobs.get(conn, ref))


def _current_run(conn: Connection, job: jobs.Job) -> tuple[RunKey, RunStatus] | None:
    """Index: runs_pkey, old_live_runs_pkey. Cost: one statement for a live or recent run, more for an older one."""

    def read(days: Days) -> Any:
        columns = ("scheduled_at", "status")
        return conn.execute(current_run(job.partition, job.job_id, days, columns, job.created_at))

    row = next(scan(driver(conn), read), None)
    return None if row is None else (key_of(job.job_id, row.scheduled_at), RunStatus(row.status))


def current_run(
    partition: Any, job_id: Any, days: Days, columns: Sequence[str], created_at: datetime | None = None
) -> Any:
    """Select the run that the job's name selects, provided that the job has no run after `days`.

    That is the live run of a started workflow, also an older one that was redriven; otherwise the job's newest run.
    The job's `created_at` limits the days that are read if the horizon has not been moved.
    """
    marks = workflow_jobs.alias("marks")
    is_started = exists().where(
        marks.c.partition_id == partition, marks.c.job_id == job_id, marks.c.sort == "started"
    )

    def newest(table: Any, rank: str) -> Any:
        return (
            select(*(table.c[name] for name in columns), literal_column(rank).label("rank"))
            .where(table.c.partition_id == partition, table.c.job_id == job_id)
            .order_by(table.c.scheduled_at.desc())
            .limit(1)
            .correlate_except(table)
        )

    live = newest(live_runs, "1").where(is_started.correlate_except(marks))
    if created_at is not None:
        at = live_runs.c.scheduled_at
        live = live.where(or_(at >= created_at - _HORIZON_AGE, at < func.live_horizon()))
    return (
        union_all(live, newest(runs, "2").where(days.clause(runs.c.scheduled_at))).order_by("rank").limit(1)
    )
