"""Manual runs of a job, and re-runs of runs that have ended. `requested_runs.py` has the runs for a named time.

The run is inserted as `scheduled`, together with a trigger of kind `run` that is due immediately. A node then sends
it like any other run, under the job's overlap policy. The job row is locked FOR SHARE, so that no run is added to a
job that is being deleted.

The scheduled time is part of a run's key. It is the time of the database's clock, or the next microsecond that no
other run of the job has.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import Connection, and_, select
from sqlalchemy.dialects.postgresql import insert

from tocsin.clock import to_micros
from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, partition_of
from tocsin.model.status import FINAL, Overlap, RunOrigin, TriggerKind
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.jobs import JobRef, records
from tocsin.store.runs import earlier_starts, sql
from tocsin.store.schema import days
from tocsin.store.schema.tables import jobs, runs, triggers
from tocsin.store.shards.arrays import key_arguments, run_arguments
from tocsin.store.shards.transactions import driver
from tocsin.store.shards.wakeups import WORKERS_FIRST
from tocsin.store.transitions import creation, details

_STEP = timedelta(microseconds=1)
_TRIES = 100


class TaskChange(NamedTuple):
    """Merge patch of the task of one run. `apply` receives the job's document, and returns the validated task."""

    patch: dict[str, Any]
    apply: Callable[[dict[str, Any]], dict[str, Any]]


class Dispatch(NamedTuple):
    """Route of a new run to a worker. By default, a node sends the run immediately."""

    queue: str | None = None  # its workers are notified, and may claim the run before a node has sent it
    delay: timedelta = timedelta(0)
    limit_key: str | None = None  # `<namespace>/<key>` of the concurrency limit


_BY_NODE = Dispatch()


def start(
    conn: Connection, ref: JobRef, *, change: TaskChange | None = None, dispatch: Dispatch = _BY_NODE
) -> RunKey:
    """Start a run immediately. Raises InvalidError, NotFoundError."""
    key = _insert(conn, share(conn, ref), current_time(conn), RunOrigin.MANUAL, dispatch=dispatch)
    if change is not None:
        patch_task(conn, key, records.get(conn, ref).document, change)
    return key


def patch_task(
    conn: Connection, key: RunKey, document: dict[str, Any], change: TaskChange, earlier: Sequence[Any] = ()
) -> None:
    """Change the task of a run that this transaction has started. `earlier` are patches that `document` includes."""
    _put_task(conn, key, change.apply(document), [*earlier, change.patch])


def _put_task(conn: Connection, key: RunKey, task: Any, patches: Sequence[Any]) -> None:
    values = {"task": json.dumps(task), "patches": json.dumps(patches)}
    driver(conn).execute(details.PATCH_TASK, run_arguments(key) | values)


def rerun(
    conn: Connection,
    key: RunKey,
    change: TaskChange | None = None,
    *,
    may_be_live: bool = False,
    keeps_time: bool = False,
) -> RunKey:
    """Start a new run that repeats one that has ended, with its patches and the one of `change`.

    `may_be_live`: the caller cancels the repeated run. `keeps_time`: the task gets the scheduled time of the repeated
    run instead of the present time. Raises ConflictError `run_not_final`, NotFoundError.
    """
    job = share(conn, JobRef(partition=key.partition, namespace="", job_id=key.job_id), any_namespace=True)
    run = conn.execute(runs.select().where(run_condition(key))).one_or_none()
    if run is None:
        raise NotFoundError(f"run {key} not found")
    if run.status not in FINAL and not may_be_live:
        raise ConflictError(
            f"run {key} is {run.status}",
            code="run_not_final",
            fix="wait until it has ended, or cancel it first",
        )
    task = run.changed_task
    ref = JobRef(partition=key.partition, namespace=job.namespace, job_id=key.job_id)
    if run.task_kind == WORKFLOW:  # a reset has the call in its history
        task = None if may_be_live else earlier_starts.task_for_retry(conn, key, records.get(conn, ref), task)
    new = _insert(conn, job, current_time(conn), RunOrigin.RERUN, rerun_of=key.scheduled_at, task=task)
    # Up to 0.4.0 a run has stored only the changed task, which then replaces that of the job.
    patches = run.task_patches or ([task] if task and run.task_kind != WORKFLOW else [])
    if change is not None:
        patch_task(
            conn, new, records.get(conn, ref).document | ({"task": task} if task else {}), change, patches
        )
    elif patches:
        _put_task(conn, new, task, patches)
    if keeps_time or run.upstreams is not None:
        inherited = {
            "kept_time": task_time(run) if keeps_time else None,
            "upstreams": None if run.upstreams is None else json.dumps(run.upstreams),
        }
        driver(conn).execute(details.INHERIT, run_arguments(new) | inherited)
    # The new run takes over a workflow's ID, and with it the failure; but only a repair takes over a scheduled time.
    if run.task_kind == WORKFLOW and (may_be_live or not _is_of_schedule(conn, run)):
        driver(conn).execute(sql.FORGET_DEAD, key_arguments([key]))
    return new


def task_time(run: Any) -> datetime:
    """Return the scheduled time that the task of a row of `runs` gets."""
    time: datetime = run.kept_time or run.stands_for or run.scheduled_at
    return time


def _is_of_schedule(conn: Connection, run: Any) -> bool:
    """Return whether the schedule or a backfill has created a run, or the first one that it repairs."""
    origin = run.origin
    if origin == RunOrigin.RERUN and run.stands_for is not None:
        origin = conn.execute(
            select(runs.c.origin).where(run_condition(key_of(run.job_id, run.stands_for)))
        ).scalar()
    return origin in (RunOrigin.SCHEDULE, RunOrigin.BACKFILL)


def run_condition(key: RunKey) -> Any:
    """Return the condition that selects a run by its key."""
    return and_(
        runs.c.partition_id == key.partition,
        runs.c.job_id == key.job_id,
        runs.c.scheduled_at == key.scheduled_at,
    )


def share(conn: Connection, ref: JobRef, *, any_namespace: bool = False) -> Any:
    """Return the job and lock it against deletion."""
    condition = (
        and_(jobs.c.partition_id == ref.partition, jobs.c.job_id == ref.job_id)
        if any_namespace
        else records.matching(ref)
    )
    row = conn.execute(
        select(
            jobs.c.job_id,
            jobs.c.namespace,
            jobs.c.version,
            jobs.c.tier,
            jobs.c.task_kind,
            jobs.c.overlap,
            jobs.c.deleted_at,
        )
        .where(condition)
        .with_for_update(read=True)
    ).first()
    if row is None:
        raise NotFoundError(f"{ref} not found")
    if row.deleted_at is not None:
        raise NotFoundError(f"{ref} was deleted")
    return row


def current_time(conn: Connection) -> datetime:
    """Return the database's time, for which runs can be inserted."""
    now, has_partitions = days.now(driver(conn))
    if not has_partitions:
        days.ensure(driver(conn), [days.day_of(now)])
    return now


def _insert(
    conn: Connection,
    job: Any,
    now: datetime,
    origin: RunOrigin,
    *,
    rerun_of: datetime | None = None,
    task: Any = None,
    dispatch: Dispatch = _BY_NODE,
) -> RunKey:
    """Insert run and trigger with the first free scheduled time from `now` on. Index: runs_pkey of the day."""
    queue, delay, limit_key = dispatch
    for scheduled_at in (now + step * _STEP for step in range(_TRIES)):
        key = key_of(job.job_id, scheduled_at)
        row = {
            "partition": key.partition,
            "job": job.job_id,
            "scheduled_at": scheduled_at,
            "now": now,
            "origin": str(origin),
            "version": job.version,
            "tier": job.tier,
            "kind": job.task_kind,
            "has_overlap_policy": job.overlap != Overlap.ALLOW,
            "rerun_of": rerun_of,
            "task": None if task is None else json.dumps(task),
            "delayed_to": scheduled_at + delay if delay else None,
            "limit_key": limit_key,
            "hint": WORKERS_FIRST if queue else str(key.partition),
            "start": f"{queue} {key}" if queue else None,
        }
        if conn.exec_driver_sql(creation.START, row).first():
            return key
    raise ConflictError("too many runs of this job are starting now", code="run_exists", fix="try again")


def put_run_trigger(
    conn: Connection,
    job_id: UUID,
    scheduled_at: datetime,
    *,
    fire_at: datetime,
    attempt: int,
    job_version: int,
    has_overlap_policy: bool,
) -> None:
    """Insert a trigger that sends an existing run, and notify the partition's owner."""
    conn.execute(
        insert(triggers).values(
            partition_id=partition_of(job_id),
            fire_at=fire_at,
            job_id=job_id,
            scheduled_at=scheduled_at,
            kind=str(TriggerKind.RUN),
            job_version=job_version,
            attempt=attempt,
            limited=has_overlap_policy,
        )
    )
    records.wake(conn, partition_of(job_id))


def key_of(job_id: UUID, scheduled_at: datetime) -> RunKey:
    """Return the key of a job's run."""
    return RunKey(job_id, to_micros(scheduled_at))
