"""Runs that failed permanently: list, count, redrive and discard them in all shards.

Every statement that ends a run as failed also inserts its row here (FINISH, REAP, STORE_TASKS). The row is removed
when the run is redriven or discarded, when another run continues its workflow, or with the run's day.
Rows of deleted jobs are not listed or counted.

A redriven run is the same run: it keeps its scheduled time, its ID and its attempts, and gets as many new attempts as
its job's policy allows. Large sets are processed in batches, each a transaction of one shard; if a shard fails, an
error reports that the rest was not done.

Weakness: each request first reads all dead runs of the requested period, to learn which days of `runs` it needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, and_, func, select, tuple_

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.jobs import JobRef, records, workflow_id_locks
from tocsin.store.runs import requested_runs, sql
from tocsin.store.runs.causes import cause_of
from tocsin.store.runs.listed_days import day_groups, read_each
from tocsin.store.runs.manual import key_of
from tocsin.store.schema.tables import dead_runs, jobs, runs
from tocsin.store.shards import Shard, ShardMap, spares, transactions
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.workflows import resets

BATCH = 500  # runs of one transaction
MAX_COUNTED_RUNS = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadRun:
    """Run that failed permanently."""

    key: RunKey
    job_name: str
    owner: str
    kept_time: datetime | None
    failed_at: datetime
    kind: str
    attempts: int
    reason: str | None
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter:
    """Filter for dead runs; all conditions must hold.

    `start` and `end` limit the time of failure (`end` is exclusive).
    """

    namespace: str
    job: JobRef | None = None
    owner: str | None = None
    reasons: tuple[str, ...] = ()
    start: datetime | None = None
    end: datetime | None = None
    keys: frozenset[RunKey] | None = None
    cause: str | None = None
    is_workflow: bool | None = None


def page(
    shards: ShardMap, run_filter: Filter, before: tuple[datetime, RunKey] | None, limit: int
) -> list[DeadRun]:
    """Return dead runs that failed before `before`, newest first.

    Index: dead_runs_newest. Cost: one statement for each shard and group of days.
    """
    runs_found: dict[RunKey, DeadRun] = {}
    statement = _select(run_filter).order_by(
        dead_runs.c.failed_at.desc(), dead_runs.c.job_id.desc(), dead_runs.c.scheduled_at.desc()
    )
    if before is not None:
        at, key = before
        position = tuple_(dead_runs.c.failed_at, dead_runs.c.job_id, dead_runs.c.scheduled_at)
        statement = statement.where(position < tuple_(at, key.job_id, key.scheduled_at))

    def read(conn: Connection) -> list[Any]:
        def newest(days: Days) -> Iterable[Any]:
            return conn.execute(_on_days(statement, days).limit(limit))

        return list(read_each(conn, _day_groups(conn, run_filter), newest))

    for shard in spares.without_empty(shards):
        for row in transactions.run(shard, read):
            run = _dead_run(row)
            runs_found[run.key] = run  # a run that is being moved is in two shards
    order = sorted(runs_found.values(), key=lambda run: (run.failed_at, run.key), reverse=True)
    return order[:limit]


def _select(run_filter: Filter) -> Any:
    return (
        select(
            dead_runs.c.job_id,
            dead_runs.c.scheduled_at,
            dead_runs.c.failed_at,
            runs.c.attempt,
            runs.c.reason,
            runs.c.error,
            runs.c.task_kind,
            jobs.c.name,
            jobs.c.owner,
            func.coalesce(runs.c.kept_time, runs.c.stands_for).label("kept_time"),
        )
        .join(runs, _same(runs, "partition_id", "job_id", "scheduled_at"))
        .join(jobs, _same(jobs, "partition_id", "job_id"))
        .where(*_conditions(run_filter))
    )


def _day_groups(conn: Connection, run_filter: Filter) -> list[Days]:
    return day_groups(conn, dead_runs, *_own_conditions(run_filter))


def _on_days(statement: Any, days: Days) -> Any:
    return statement.where(days.clause(dead_runs.c.scheduled_at), days.clause(runs.c.scheduled_at))


def _same(table: Any, *names: str) -> Any:
    return and_(*(table.c[name] == dead_runs.c[name] for name in names))


def _conditions(run_filter: Filter) -> list[Any]:
    conditions = [jobs.c.namespace == run_filter.namespace, jobs.c.deleted_at.is_(None)]
    if run_filter.job is not None:
        conditions.append(records.matching(run_filter.job))
    if run_filter.owner is not None:
        conditions.append(jobs.c.owner == run_filter.owner)
    if run_filter.reasons:
        conditions.append(runs.c.reason.in_(run_filter.reasons))
    if run_filter.cause is not None:
        conditions.append(cause_of(runs) == run_filter.cause)
    if run_filter.is_workflow is not None:
        conditions.append((runs.c.task_kind == WORKFLOW) == run_filter.is_workflow)
    return conditions + _own_conditions(run_filter)


def _own_conditions(run_filter: Filter) -> list[Any]:
    """Return the conditions that need no other table than `dead_runs`."""
    conditions: list[Any] = []
    if run_filter.job is not None:
        conditions.append(dead_runs.c.partition_id == run_filter.job.partition)
    if run_filter.start is not None:
        conditions.append(dead_runs.c.failed_at >= run_filter.start)
    if run_filter.end is not None:
        conditions.append(dead_runs.c.failed_at < run_filter.end)
    if run_filter.keys is not None:
        keys = [(key.partition, key.job_id, key.scheduled_at) for key in run_filter.keys]
        position = tuple_(dead_runs.c.partition_id, dead_runs.c.job_id, dead_runs.c.scheduled_at)
        conditions.append(position.in_(keys))
    return conditions


def _dead_run(row: Any) -> DeadRun:
    return DeadRun(
        key=key_of(row.job_id, row.scheduled_at),
        job_name=row.name,
        owner=row.owner,
        kept_time=row.kept_time,
        failed_at=row.failed_at,
        kind=row.task_kind,
        attempts=row.attempt,
        reason=row.reason,
        error=row.error,
    )


def count(shards: ShardMap, run_filter: Filter) -> int:
    """Return the number of dead runs, at most MAX_COUNTED_RUNS per shard."""

    def read(conn: Connection) -> int:
        total = 0

        def count_on(days: Days) -> Iterable[int]:
            matching = _on_days(_select(run_filter), days).limit(MAX_COUNTED_RUNS - total)
            return conn.scalars(select(func.count()).select_from(matching.subquery()))

        for part in read_each(conn, _day_groups(conn, run_filter), count_on):
            total += part
        return total

    return sum(transactions.run(shard, read) for shard in spares.without_empty(shards))


def redrive(shards: ShardMap, run_filter: Filter) -> tuple[int, list[RunKey]]:
    """Run them again; workflows start from the beginning.

    Returns how many were redriven, and the live runs of the workflow IDs whose failed runs stay on the list.
    """
    live_runs: dict[UUID, RunKey] = {}

    def batch(conn: Connection, statement: Any) -> tuple[int, int]:
        candidates = _keys(conn, statement.where(dead_runs.c.job_id.not_in(live_runs)))
        live_by_job = workflow_id_locks.lock_ids(conn, {key.job_id for key in candidates})
        live_runs.update({job_id: live for job_id, live in live_by_job.items() if live})
        # One run for each workflow ID: the next batch finds that run live, and leaves the others.
        newest = {key.job_id: key for key in sorted(candidates)}
        keys = [
            key
            for key in candidates
            if key.job_id not in live_by_job or (key.job_id not in live_runs and key == newest[key.job_id])
        ]
        return len(candidates), _redrive(conn, shards, _forget(conn, keys))

    redriven_count = sum(_in_shard(shard, run_filter, batch) for shard in spares.without_empty(shards))
    return redriven_count, list(live_runs.values())


def repair_workflows(shards: ShardMap, run_filter: Filter) -> int:
    """Continue the workflows from their failures, each in its own transaction; return how many could be continued."""
    repaired = 0
    run_filter = replace(run_filter, is_workflow=True)
    position = None
    while failures := page(shards, run_filter, position, BATCH):
        position = failures[-1].failed_at, failures[-1].key
        for failure in failures:
            with suppress(ConflictError, NotFoundError):  # it stays on the list
                transactions.at(shards, failure.key.partition, partial(_repair, failure.key))
                repaired += 1
    return repaired


def _repair(key: RunKey, conn: Connection, _: Shard) -> None:
    resets.reset(conn, key, None, None)


def discard(shards: ShardMap, run_filter: Filter) -> int:
    """Remove them from the list and keep their history."""

    def batch(conn: Connection, statement: Any) -> tuple[int, int]:
        keys = _keys(conn, statement)
        return len(keys), len(_forget(conn, keys))

    return sum(_in_shard(shard, run_filter, batch) for shard in spares.without_empty(shards))


def check_count(shards: ShardMap, run_filter: Filter, expected: int) -> None:
    """Raise ConflictError unless this number of runs matches."""
    matching = count(shards, run_filter)
    if run_filter.keys is not None and matching != expected:
        listed = {run.key for run in page(shards, run_filter, None, expected)}
        raise ConflictError(
            f"{min(map(str, run_filter.keys - listed), default='a run')} is not on the list; nothing was changed",
            code="count_differs",
            fix="leave it out: it has been retried or dismissed, or has not failed permanently",
        )
    if matching != expected:
        raise ConflictError(
            f"{matching} runs match, not {expected}; nothing was changed",
            code="count_differs",
            fix=f"check the list again, and pass {matching} if these runs are the right ones",
        )


def _in_shard(shard: Shard, run_filter: Filter, batch: Callable[..., tuple[int, int]]) -> int:
    """Process the runs that have failed until now; runs that fail again meanwhile stay on the list.

    `batch` receives the connection and the `statement` that selects the next runs, and returns how many it
    has found and processed.
    """
    cut = transactions.run(shard, database_now)
    failed = _select(run_filter).where(dead_runs.c.failed_at <= cut).limit(BATCH)
    total = 0
    for days in transactions.run(shard, partial(_day_groups, run_filter=run_filter)):
        batch_size = BATCH
        while batch_size:
            batch_size, processed = transactions.run(shard, partial(batch, statement=_on_days(failed, days)))
            total += processed
    return total


def _keys(conn: Connection, statement: Any) -> list[RunKey]:
    return [key_of(row.job_id, row.scheduled_at) for row in conn.execute(statement)]


def _forget(conn: Connection, keys: Sequence[RunKey]) -> list[RunKey]:
    """Remove runs from the list; return them, without those that a concurrent request has removed."""
    rows = driver(conn).execute(f"{sql.FORGET_DEAD} RETURNING d.job_id, d.scheduled_at", key_arguments(keys))
    return [key_of(job_id, scheduled_at) for job_id, scheduled_at in rows]


def _redrive(conn: Connection, shards: ShardMap, keys: Sequence[RunKey]) -> int:
    driver(conn).execute(sql.SHARE_JOBS, key_arguments(keys))
    return len(requested_runs.repeat(driver(conn), shards, keys, "redrive"))
