"""Cancel runs; locks are taken in the order triggers, job (only with an overlap policy), runs.

A run that no worker executes ends immediately, together with its trigger; so does a run that awaits a callback
(`callbacks`), and a workflow, whose ID must be free when this commits. Another running one is marked; its worker sees
the mark at the next heartbeat, or immediately through NOTIFY `tocsin_cancel`. When a run of a job with an overlap
policy ends, the next waiting run of the job gets a trigger in the same transaction.

Weakness: a run whose worker has died stays running until the reaper handles it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, and_, delete, event, func, select

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, partition_of
from tocsin.model.status import FINAL, LIVE, Reason, RunStatus, Suspension, TriggerKind
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.runs.manual import key_of
from tocsin.store.schema.live_runs import days_of_jobs
from tocsin.store.schema.tables import jobs, runs, triggers
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.transactions import StaleReadError, driver
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions.cancellation import CANCEL, REQUEST_CANCEL
from tocsin.telemetry.metrics import run_ended


def count_ended(conn: Connection, ended: Sequence[tuple[str, str, str]]) -> None:
    """Count ended runs (team, kind of task and status of each) after the commit; a rollback counts nothing."""

    def committed(_conn: Connection) -> None:
        for run in ended:
            run_ended(*run)

    if ended:
        event.listen(conn, "commit", committed, once=True)


_HELD = (RunStatus.SCHEDULED, RunStatus.WAITING, RunStatus.QUEUED)


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelCounts:
    """Number of runs that were ended, and of running ones whose cancellation was requested."""

    ended: int = 0
    requested: int = 0


def cancel(conn: Connection, key: RunKey, why: str | None = None) -> CancelCounts:
    """Cancel one run; `why` is included in the error of a run that ends immediately.

    Raises NotFoundError, ConflictError `run_final`.
    """
    message = f"cancelled on request: {why}" if why else "cancelled on request"
    counts, rows = _cancel(conn, key.job_id, key.scheduled_at, Reason.CANCELLED, message)
    if not rows:
        raise NotFoundError(f"run {key} not found")
    if rows[0].status in FINAL:
        raise ConflictError(
            f"run {key} has already ended with status {rows[0].status}",
            code="run_final",
            fix="to run it again, use POST …/retry",
        )
    return counts


def cancel_all(conn: Connection, job_id: UUID) -> CancelCounts:
    """Cancel every live run of a deleted job. A caller that has locked the job must have locked their triggers."""
    counts, _ = _cancel(conn, job_id, None, Reason.JOB_DELETED, "the job was deleted")
    return counts


def lock_run_triggers(
    conn: Connection, job_id: UUID, scheduled_at: datetime | None = None
) -> Sequence[Row[Any]]:
    """Lock the triggers of kind `run` of this job, or of one of its runs. Index: triggers_job."""
    statement = select(triggers).where(_run_triggers(job_id, scheduled_at)).order_by(*triggers.primary_key)
    return conn.execute(statement.with_for_update()).all()


def _run_triggers(job_id: UUID, scheduled_at: datetime | None) -> Any:
    of_job = and_(
        triggers.c.partition_id == partition_of(job_id),
        triggers.c.job_id == job_id,
        triggers.c.kind == str(TriggerKind.RUN),
    )
    return of_job if scheduled_at is None else and_(of_job, triggers.c.scheduled_at == scheduled_at)


def _cancel(
    conn: Connection, job_id: UUID, scheduled_at: datetime | None, reason: Reason, message: str
) -> tuple[CancelCounts, Sequence[Any]]:
    locked_triggers = lock_run_triggers(conn, job_id, scheduled_at)
    condition = and_(runs.c.partition_id == partition_of(job_id), runs.c.job_id == job_id)
    if scheduled_at is None:
        days = days_of_jobs(driver(conn), [job_id])
        condition &= runs.c.status.in_(sorted(LIVE)) & days.clause(runs.c.scheduled_at)
    else:
        condition &= runs.c.scheduled_at == scheduled_at
    statement = select(
        runs.c.scheduled_at,
        runs.c.status,
        runs.c.limited.label("has_overlap_policy"),
        runs.c.suspension,
        runs.c.task_kind,
    ).where(condition)
    has_overlap_policy = any(row.has_overlap_policy for row in conn.execute(statement))
    if has_overlap_policy:
        conn.execute(
            select(jobs.c.version)
            .where(jobs.c.partition_id == partition_of(job_id), jobs.c.job_id == job_id)
            .with_for_update(key_share=True)
        )
    rows = conn.execute(statement.order_by(runs.c.scheduled_at).with_for_update()).all()
    # A retry that was planned meanwhile has a trigger that is not locked.
    if {_key(row) for row in conn.execute(select(triggers).where(_run_triggers(job_id, scheduled_at)))} != {
        _key(row) for row in locked_triggers
    }:
        raise StaleReadError
    without_worker = [
        row for row in rows if row.status in _HELD or _waits_for_callback(row) or _is_workflow_task(row)
    ]
    ending = [row.scheduled_at for row in without_worker]
    running = [
        row.scheduled_at for row in rows if row.status == RunStatus.RUNNING and not _waits_for_callback(row)
    ]
    _end(conn, job_id, ending, reason, message)
    if without_worker:
        of_job = (jobs.c.partition_id == partition_of(job_id), jobs.c.job_id == job_id)
        namespace = conn.execute(select(jobs.c.namespace).where(*of_job)).scalar_one()
        count_ended(conn, [(namespace, row.task_kind, RunStatus.CANCELLED) for row in without_worker])
    _request_cancel(conn, job_id, running)
    if has_overlap_policy and ending and scheduled_at is not None:
        driver(conn).execute(RELEASE_OF_JOBS, ([partition_of(job_id)], [job_id]))
        driver(conn).execute(NOTIFY)
    return CancelCounts(ended=len(ending), requested=len(set(running) - set(ending))), rows


def _waits_for_callback(row: Any) -> bool:
    return bool(row.suspension == Suspension.CALLBACK)


def _is_workflow_task(row: Any) -> bool:
    return bool(row.status == RunStatus.RUNNING and row.task_kind == "workflow")


def _key(trigger: Row[Any]) -> tuple[datetime, datetime]:
    return trigger.fire_at, trigger.scheduled_at


def _end(conn: Connection, job_id: UUID, times: list[datetime], reason: Reason, message: str) -> None:
    if not times:
        return
    _change(conn, CANCEL, job_id, times, reason=str(reason), error=message)
    conn.execute(delete(triggers).where(_run_triggers(job_id, None), triggers.c.scheduled_at.in_(times)))


def _request_cancel(conn: Connection, job_id: UUID, times: list[datetime]) -> None:
    if not times:
        return
    _change(conn, REQUEST_CANCEL, job_id, times)
    for scheduled_at in times:
        conn.execute(select(func.pg_notify("tocsin_cancel", str(key_of(job_id, scheduled_at)))))


def _change(conn: Connection, statement: str, job_id: UUID, times: list[datetime], **values: str) -> None:
    arguments = {"partition": partition_of(job_id), "job": job_id, "times": array(times), **values}
    conn.exec_driver_sql(Days.of(times).bind(statement), arguments)
