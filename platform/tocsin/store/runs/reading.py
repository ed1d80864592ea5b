"""Read runs: a single one with its attempts and output, or the history of a job, newest first.

Every statement restricts the partition and the job, and sets an upper bound for the scheduled time, so that it walks
the primary key of one day after the other and stops at the limit. `attempts` contains all attempts but the last one,
which is read from the run's own row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, SmallInteger, Table, and_, cast, func, select
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.dialects.postgresql import UUID as UUIDColumn

from tocsin.config.task_kinds import WORKFLOW
from tocsin.errors import GoneError, NotFoundError
from tocsin.ids import RunKey, partition_of
from tocsin.model.account import LATE, Window, account_of
from tocsin.model.status import FINAL, Reason, RunStatus, TriggerKind
from tocsin.schedules.evaluate import jitter_for
from tocsin.store.accounts import maintenance_since
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.runs.output import Output
from tocsin.store.schema.tables import Instant, attempts, jobs, run_outputs, runs, triggers, workflow_events
from tocsin.store.shards.transactions import database_now, driver
from tocsin.workflows.history import Kind

_LONG = ("output", "output_type", "changed_task", "traceback")
# Cancellation, the reaper and the previous release replace the error of a run and leave its traceback.
_REASONS_WITH_TRACEBACK = (Reason.RAISED, Reason.PERMANENT, Reason.RESUMED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """Execution of a run."""

    attempt: int
    started_at: datetime | None
    finished_at: datetime | None
    reason: str | None
    error: str | None
    http_status: int | None
    worker: str | None
    traceback: Any = None  # as in Run


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """Run as stored, with its attempts."""

    key: RunKey
    job_name: str
    row: Row[Any]
    attempts: list[Attempt]
    jitter: timedelta
    next_attempt_at: datetime | None
    maintenance: Sequence[Window] = ()  # read only if a run has started late
    output: Output | None = None
    traceback: Any = None  # a text, or the envelope of a codec; read only for a single run

    @property
    def final(self) -> bool:
        return self.row.status in FINAL

    @property
    def had_upstreams(self) -> bool:
        """Whether it has waited for upstream jobs; backfills and retries only get their outputs."""
        return self.row.upstreams is not None and self.row.origin == "schedule"


def get(conn: Connection, key: RunKey, namespace: str, retention: timedelta) -> Run:
    """Return a run with its output and tracebacks. Raises NotFoundError, or GoneError past the retention."""
    statement = _select().add_columns(*(runs.c[name] for name in _LONG))
    row = conn.execute(statement.where(run_condition(key), jobs.c.namespace == namespace)).first()
    if row is None:
        if key.scheduled_at < database_now(conn) - retention:
            raise GoneError(f"runs are kept for {retention.days} days after their end")
        raise NotFoundError(f"run {key} not found")
    run = assembled(conn, [row], _output(conn, key, row), tracebacks=True)[0]
    if row.error is None:
        return run
    traceback = row.traceback if row.reason in _REASONS_WITH_TRACEBACK else None
    if traceback is None and row.task_kind == WORKFLOW:
        traceback = _workflow_traceback(conn, key)
    if traceback and run.attempts and run.attempts[-1].attempt == row.attempt:
        run.attempts[-1] = replace(run.attempts[-1], traceback=traceback)
    return replace(run, traceback=traceback)


def _workflow_traceback(conn: Connection, key: RunKey) -> Any:
    """Return the traceback in a workflow's last event, if that is its failure. Index: workflow_events_pkey."""
    events = workflow_events.c
    last = conn.execute(
        select(events.kind, events.data["traceback"].label("traceback"))
        .where(
            events.partition_id == key.partition,
            events.job_id == key.job_id,
            events.scheduled_at == key.scheduled_at,
        )
        .order_by(events.number.desc())
        .limit(1)
    ).first()
    return last.traceback if last and last.kind == Kind.FAILED else None


def kind(conn: Connection, key: RunKey, namespace: str, retention: timedelta) -> str:
    """Return the kind of the run's task. Raises like `get`, but reads less."""
    same = and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
    statement = (
        select(runs.c.task_kind).join(jobs, same).where(run_condition(key), jobs.c.namespace == namespace)
    )
    task_kind: str | None = conn.execute(statement).scalar()
    return task_kind if task_kind is not None else str(get(conn, key, namespace, retention).row.task_kind)


def _output(conn: Connection, key: RunKey, run: Row[Any]) -> Output | None:
    """Return the output of the last attempt that had one."""
    if run.output is not None:
        return Output(content=run.output, content_type=run.output_type, size=len(run.output), truncated=False)
    row = conn.execute(
        select(run_outputs)
        .where(
            run_outputs.c.partition_id == key.partition,
            run_outputs.c.job_id == key.job_id,
            run_outputs.c.scheduled_at == key.scheduled_at,
        )
        .order_by(run_outputs.c.attempt.desc())
        .limit(1)
    ).first()
    if row is None:
        return None
    return Output(content=row.content, content_type=row.content_type, size=row.size, truncated=row.truncated)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunFilter:
    """Filter for runs of a job; `start` and `before` limit the scheduled time (`before` is exclusive)."""

    statuses: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()
    reasons: tuple[str, ...] = ()
    start: datetime | None = None
    before: datetime | None = None


def history(conn: Connection, job_id: UUID, run_filter: RunFilter, limit: int) -> list[Run]:
    """Return at most `limit` runs of a job, newest scheduled time first. Index: runs_pkey of each day, backwards.

    Cost: all rows read until `limit` of them match; a rare status reads the job's whole history.
    """
    of_job = (runs.c.partition_id == partition_of(job_id), runs.c.job_id == job_id, *conditions(run_filter))
    statement = _select().where(*of_job).order_by(runs.c.scheduled_at.desc()).limit(limit)
    return assembled(conn, conn.execute(statement).all())


def conditions(run_filter: RunFilter) -> list[Any]:
    """Return the filter's conditions on `runs`."""
    clauses: list[Any] = [
        column.in_(values)
        for column, values in (
            (runs.c.status, run_filter.statuses),
            (runs.c.origin, run_filter.origins),
            (runs.c.reason, run_filter.reasons),
        )
        if values
    ]
    if run_filter.start is not None:
        clauses.append(runs.c.scheduled_at >= run_filter.start)
    if run_filter.before is not None:
        clauses.append(runs.c.scheduled_at < run_filter.before)
    return clauses


def columns() -> list[Any]:
    """Return the columns of a Run, without those that are read only for a single one."""
    return [column for column in runs.c if column.name not in _LONG]


def _select() -> Any:
    return select(*columns(), jobs.c.name.label("job_name"), jobs.c.jitter_us).join(
        jobs, and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
    )


def assembled(
    conn: Connection, rows: Sequence[Row[Any]], output: Output | None = None, *, tracebacks: bool = False
) -> list[Run]:
    """Add attempts and pending triggers to runs, in two statements. Index: attempts_pkey, triggers_job."""
    if not rows:
        return []
    past: dict[RunKey, list[Attempt]] = defaultdict(list)
    keys = _key_table(rows)
    days = attempts.c.scheduled_at.between(
        min(row.scheduled_at for row in rows), max(row.scheduled_at for row in rows)
    )
    selected = (column for column in attempts.c if tracebacks or column.name != "traceback")
    for row in conn.execute(
        select(*selected)
        .select_from(attempts)
        .join(keys, _same(attempts, keys))
        .where(days)
        .order_by(attempts.c.attempt)
    ):
        past[key_of(row.job_id, row.scheduled_at)].append(
            _attempt(row, row.started_at, row.traceback if tracebacks else None)
        )
    due = _due(conn, [row for row in rows if row.status == RunStatus.SCHEDULED])
    late = [row.scheduled_at for row in rows if row.started_at and row.started_at - row.scheduled_at > LATE]
    maintenance = maintenance_since(driver(conn), min(late)) if late else []
    rows_by_key = [(key_of(row.job_id, row.scheduled_at), row) for row in rows]
    return [
        Run(
            key=key,
            job_name=row.job_name,
            row=row,
            attempts=past[key] + _last(row, past[key]),
            jitter=_delay(row),
            next_attempt_at=due.get(key),
            maintenance=maintenance,
            output=output,
        )
        for key, row in rows_by_key
    ]


def _delay(row: Row[Any]) -> timedelta:
    """Return what jitter has added to the scheduled time. Runs of older releases get the job's present one."""
    if row.origin != "schedule":
        return timedelta(0)
    jitter = timedelta(microseconds=row.jitter_us)
    due_at = row.scheduled_at + (jitter and jitter_for(row.job_id, row.scheduled_at, jitter))
    if row.account:
        due_at = account_of(row, due_at, row.created_at).due_at
    return timedelta(0) if due_at > row.created_at else due_at - row.scheduled_at


def _due(conn: Connection, rows: Sequence[Row[Any]]) -> dict[RunKey, datetime]:
    if not rows:
        return {}
    keys = _key_table(rows)
    pending = conn.execute(
        select(triggers.c.job_id, triggers.c.scheduled_at, triggers.c.fire_at)
        .join(keys, _same(triggers, keys))
        .where(triggers.c.kind == str(TriggerKind.RUN))
    )
    return {key_of(row.job_id, row.scheduled_at): row.fire_at for row in pending}


def _key_table(rows: Sequence[Row[Any]]) -> Any:
    """Return the keys of these runs as a table."""
    keys = {
        "partition_id": cast([partition_of(row.job_id) for row in rows], ARRAY(SmallInteger)),
        "job_id": cast([row.job_id for row in rows], ARRAY(UUIDColumn(as_uuid=True))),
        "scheduled_at": cast([row.scheduled_at for row in rows], ARRAY(Instant)),
    }
    return func.unnest(*keys.values()).table_valued(*keys, name="asked").render_derived()


def _same(table: Table, keys: Any) -> Any:
    return and_(*(table.c[name] == keys.c[name] for name in ("partition_id", "job_id", "scheduled_at")))


def _last(row: Row[Any], past: list[Attempt]) -> list[Attempt]:
    """Return the attempt in the run's own row, unless it has not started or is already recorded."""
    recorded = bool(past) and past[-1].attempt >= row.attempt
    if row.attempt < 1 or row.attempt_started_at is None or recorded or row.status == RunStatus.QUEUED:
        return []
    return [_attempt(row, row.attempt_started_at)]


def _attempt(row: Row[Any], started_at: datetime | None, traceback: Any = None) -> Attempt:
    return Attempt(
        attempt=row.attempt,
        started_at=started_at,
        finished_at=row.finished_at,
        reason=row.reason,
        error=row.error,
        http_status=row.http_status,
        worker=row.lease_owner,
        traceback=traceback,
    )
