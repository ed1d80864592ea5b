"""Lock of a workflow ID, under which a started workflow gets at most one live run.

It is held until the commit, so the next holder sees the run. Acquire it before any row lock, to avoid deadlocks.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select, text, tuple_

from tocsin.clock import to_micros
from tocsin.errors import ConflictError
from tocsin.ids import RunKey, partition_of
from tocsin.store.schema.tables import jobs, live_runs, workflow_jobs

_LOCK = text("SELECT pg_advisory_xact_lock(hashtext('tocsin workflow'), hashtext(:name))")


def lock_name(conn: Connection, namespace: str, name: str) -> None:
    """Lock an ID, whether or not it has a job."""
    conn.execute(_LOCK, {"name": f"{namespace}/{name}"})


def lock_id(conn: Connection, job_id: UUID) -> RunKey | None:
    """Lock the ID of a started workflow and return its live run. Other jobs have no lock, and yield None."""
    return lock_ids(conn, [job_id]).get(job_id)


def lock_ids(conn: Connection, job_ids: Collection[UUID]) -> dict[UUID, RunKey | None]:
    """Lock the IDs of the started workflows among these jobs; return the live run of each of them."""
    started = started_jobs(conn, job_ids)
    for job in started:
        lock_name(conn, job.namespace, job.name)
    return {job.job_id: live_run(conn, job.job_id) for job in started}


def is_started(conn: Connection, job_id: UUID) -> bool:
    """Return whether the job was created by the start of a workflow."""
    return bool(started_jobs(conn, [job_id]))


def started_jobs(conn: Connection, job_ids: Collection[UUID]) -> list[Any]:
    """Return the jobs of started workflows in the order of their locks. Index: workflow_jobs_pkey, jobs_pkey."""
    key = tuple_(workflow_jobs.c.partition_id, workflow_jobs.c.job_id)
    statement = (
        select(jobs.c.job_id, jobs.c.namespace, jobs.c.name)
        .join(workflow_jobs, key == tuple_(jobs.c.partition_id, jobs.c.job_id))
        .where(key.in_([(partition_of(job_id), job_id) for job_id in job_ids]))
        .where(workflow_jobs.c.sort == "started")
        .order_by(jobs.c.namespace, jobs.c.name)
    )
    return list(conn.execute(statement))


def live_run(conn: Connection, job_id: UUID) -> RunKey | None:
    """Return the job's newest live run. Index: runs_pkey, old_live_runs_pkey. Cost: its runs since the horizon."""
    scheduled_at = conn.execute(
        select(live_runs.c.scheduled_at)
        .where(live_runs.c.partition_id == partition_of(job_id), live_runs.c.job_id == job_id)
        .order_by(live_runs.c.scheduled_at.desc())
        .limit(1)
    ).scalar()
    return None if scheduled_at is None else RunKey(job_id, to_micros(scheduled_at))


def id_taken(live: RunKey, consequence: str = "it cannot have a second run") -> ConflictError:
    """Return the error for a request that the live run of a workflow ID prevents."""
    return ConflictError(
        f"the workflow is already running as {live}: {consequence}",
        code="workflow_id_taken",
        fix=f"wait until it has ended, or end it with `tocsin workflow cancel {live}`",
    )
