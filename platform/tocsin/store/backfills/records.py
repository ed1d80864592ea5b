"""Backfills as users request them: start, list, pause, resume and cancel.

A change locks the row of the backfill. The node's steps lock it as well and read its state afterwards, so no run
starts after a pause or a cancellation was committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, and_, insert, select, update

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, format_backfill_id, new_job_id, partition_of
from tocsin.model.backfill import JOB_PAUSED, Again, BackfillState
from tocsin.model.status import GapReason, Reason
from tocsin.store.jobs import Job, JobRef, records
from tocsin.store.run_sql.related_runs import states_of
from tocsin.store.runs import cancellation
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import backfills, gaps, jobs, runs
from tocsin.store.shards import ShardMap, spares, transactions
from tocsin.store.shards.day_ranges import groups
from tocsin.store.workflows import messages

_MICROSECOND = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """Range of scheduled times, both ends included, and what happens in it."""

    start: datetime
    end: datetime
    again: Again
    most: int  # concurrent runs
    total: int  # times to run


def excluded(conn: Connection, job: Job, start: datetime, end: datetime) -> list[tuple[datetime, datetime]]:
    """Return the gaps in a range that the schedule itself excludes. Index: gaps_pkey."""
    rows = conn.execute(
        select(gaps.c.first_at, gaps.c.last_at).where(
            gaps.c.partition_id == job.partition,
            gaps.c.job_id == job.job_id,
            gaps.c.first_at <= end,
            gaps.c.last_at >= start,
            gaps.c.reason == str(GapReason.EXCLUDED),
        )
    )
    return [(row.first_at, row.last_at) for row in rows]


def create(conn: Connection, ref: JobRef, job: Job, request: Request) -> UUID:
    """Insert a backfill; the node that owns the partition begins it within a second.

    Raises ConflictError `backfill_exists` if another one covers a part of the range. Index: backfills_open.
    """
    records.get(conn, ref, lock=True)  # two requests for the same range wait for each other here
    other = conn.execute(
        select(backfills.c.backfill_id).where(
            backfills.c.partition_id == job.partition,
            backfills.c.job_id == job.job_id,
            backfills.c.ended_at.is_(None),
            backfills.c.from_at <= request.end,
            backfills.c.to_at >= request.start,
        )
    ).scalar()
    if other is not None:
        raise ConflictError(
            f"backfill {format_backfill_id(other)} covers part of this range",
            code="backfill_exists",
            fix="wait until it has ended, or cancel it",
        )
    spec_id = select(jobs.c.spec_id).where(jobs.c.partition_id == job.partition, jobs.c.job_id == job.job_id)
    backfill_id = new_job_id(ref.namespace, job.name, transactions.database_now(conn))
    conn.execute(
        insert(backfills).values(
            partition_id=job.partition,
            backfill_id=backfill_id,
            job_id=job.job_id,
            spec_id=spec_id.scalar_subquery(),
            namespace=ref.namespace,
            job_name=job.name,
            again=str(request.again),
            state=str(BackfillState.RUNNING),
            from_at=request.start,
            to_at=request.end,
            cursor=request.start - _MICROSECOND,
            most=request.most,
            total=request.total,
        )
    )
    return backfill_id


def record_stand_in(conn: Connection, ref: JobRef, job: Job, key: RunKey, at: datetime) -> None:
    """Store the row by which `related_runs.stand_ins` finds a manual run. With `most` 0 the row is never listed."""
    conn.execute(
        insert(backfills).values(
            partition_id=job.partition,
            backfill_id=new_job_id(ref.namespace, job.name, key.scheduled_at),
            job_id=job.job_id,
            spec_id=0,
            namespace=ref.namespace,
            job_name=job.name,
            again=str(Again.NONE),
            state=str(BackfillState.ENDED),
            from_at=at,
            to_at=at,
            cursor=at,
            most=0,
            total=1,
            created_at=key.scheduled_at,
            ended_at=key.scheduled_at,
        )
    )


def get(conn: Connection, backfill_id: UUID, namespace: str, *, lock: bool = False) -> Any:
    """Return the row of a backfill. Raises NotFoundError. Index: backfills_pkey."""
    statement = select(backfills).where(_condition(backfill_id), backfills.c.namespace == namespace)
    row = conn.execute(statement.with_for_update() if lock else statement).first()
    if row is None:
        raise NotFoundError(f"backfill {format_backfill_id(backfill_id)} not found")
    return row


def page(
    shards: ShardMap, namespace: str, job: JobRef | None, before: UUID | None, limit: int
) -> Sequence[Any]:
    """Return backfills older than `before`, newest first. Index: backfills_team. Cost: one statement a shard."""
    statement = select(backfills).where(backfills.c.namespace == namespace, backfills.c.most > 0)
    if job is not None:
        of_job = backfills.c.job_name == job.name if job.name else backfills.c.job_id == job.job_id
        statement = statement.where(backfills.c.partition_id == job.partition, of_job)
    if before is not None:
        statement = statement.where(backfills.c.backfill_id < before)
    statement = statement.order_by(backfills.c.backfill_id.desc()).limit(limit)
    rows: dict[UUID, Any] = {}
    for shard in spares.without_empty(shards):
        for row in transactions.run(shard, lambda conn: conn.execute(statement).all()):
            rows[row.backfill_id] = row  # a partition that is being moved is in two shards
    return sorted(rows.values(), key=lambda row: row.backfill_id, reverse=True)[:limit]


def set_state(
    conn: Connection, backfill_id: UUID, namespace: str, state: BackfillState, reason: str | None
) -> Any:
    """Pause, resume or cancel a backfill; a cancellation also ends the first of its `live_groups`.

    Raises NotFoundError, ConflictError `backfill_final`.
    """
    row = get(conn, backfill_id, namespace, lock=True)
    if row.state in (BackfillState.ENDED, BackfillState.CANCELLED):
        if row.state == state:
            return row
        raise ConflictError(
            f"backfill {format_backfill_id(backfill_id)} has {row.state}"
            if row.state == BackfillState.ENDED
            else f"backfill {format_backfill_id(backfill_id)} was cancelled",
            code="backfill_final",
            fix="start another one",
        )
    values: dict[str, Any] = {"state": str(state), "reason": reason}
    if state == BackfillState.RUNNING:
        _refuse_held(conn, row)
        values["failures_in_row"] = 0
    conn.execute(update(backfills).where(_condition(backfill_id)).values(**values))
    if state == BackfillState.CANCELLED and row.live:
        cancel_runs(conn, live_groups(row)[0], reason)
    return get(conn, backfill_id, namespace)


def _refuse_held(conn: Connection, row: Any) -> None:
    """Raise ConflictError if the pause of its job has stopped a backfill."""
    of_job = (jobs.c.partition_id == row.partition_id, jobs.c.job_id == row.job_id)
    if not conn.scalar(select(jobs.c.paused).where(*of_job)):
        return
    live = states_of(transactions.driver(conn), [key_of(row.job_id, at) for at in row.live])
    if row.reason == JOB_PAUSED or any(run.reason == Reason.JOB_PAUSED for run in live.values()):
        raise ConflictError(
            f"the pause of {row.job_name} holds backfill {format_backfill_id(row.backfill_id)}",
            fix=f"resume the job: tocsin job resume {row.job_name}",
        )


def live_groups(row: Any) -> list[Sequence[RunKey]]:
    """Return the live runs of a backfill, in groups that one transaction can cancel."""
    return groups([key_of(row.job_id, at) for at in row.live], lambda key: key)


def cancel_runs(conn: Connection, keys: Sequence[RunKey], reason: str | None) -> None:
    """Cancel runs of a cancelled backfill."""
    reason = reason or "its backfill was cancelled"
    for key in keys:
        is_workflow = conn.execute(select(runs.c.task_kind).where(run_condition(key))).scalar() == "workflow"
        with suppress(ConflictError, NotFoundError):  # it has ended meanwhile
            (messages if is_workflow else cancellation).cancel(conn, key, reason)


def _condition(backfill_id: UUID) -> Any:
    return and_(backfills.c.partition_id == partition_of(backfill_id), backfills.c.backfill_id == backfill_id)
