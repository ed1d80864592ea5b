"""Read runs: a single one with its attempts and output, or the history of a job, newest first.

Every statement restricts the partition, the job and the days, so that it walks the primary key of one day after the
other and stops at the limit. `attempts` contains all attempts but the last one, which is read from the run's own row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from psycopg import AsyncConnection
from sqlalchemy import Connection, Row, SmallInteger, Table, and_, cast, exists, func, or_, select, text, true
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.dialects.postgresql import UUID as UUIDColumn

from tocsin.errors import GoneError, NotFoundError
from tocsin.ids import RunKey, partition_of
from tocsin.model.account import LATE, Window, account_of
from tocsin.model.status import FINAL, LIVE, REASONS_WITH_TRACEBACK, RunStatus, TriggerKind
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.schedules.evaluate import jitter_for
from tocsin.store.run_sql.accounts import maintenance_since, maintenance_sql
from tocsin.store.run_sql.held_runs import HELD_UNTIL, HELD_UNTIL_SQL
from tocsin.store.runs.causes import cause_of
from tocsin.store.runs.listed_days import day_groups, read_each
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.runs.output import Output
from tocsin.store.schema.tables import Instant, attempts, dead_runs, jobs, old_live_runs, runs, triggers
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import execute_long
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups, read_in_groups, scan
from tocsin.store.shards.transactions import database_now, driver
from tocsin.workflows.values.json_text import LARGE_BYTES

_LONG = ("output", "output_type", "changed_task", "task_patches", "begun_task", "traceback", "wait_state")
_HORIZON = text("SELECT nullif(live_horizon(), '-infinity')")
_NULLS = dict.fromkeys(runs.c.keys())
_OF_RUN = """x.partition_id = k.partition_id AND x.job_id = k.job_id AND x.scheduled_at = k.scheduled_at
          AND ON_DAYS(x.scheduled_at)"""
_COLUMNS = ", ".join(f"r.{name}" for name in _NULLS if name not in ("output", "changed_task"))


def _shortened(output: str) -> str:
    """Return an output; with `is_brief`, only the beginning of a large value of a workflow."""
    is_value = "(r.own IS NOT NULL OR r.task_kind = 'workflow')"
    return (
        f"CASE WHEN %(is_brief)s AND {is_value} THEN substring({output} FOR {LARGE_BYTES}) ELSE {output} END"
    )


# Index: the primary keys, triggers_job. The output is that of the last attempt that had one. The last event of a
# workflow has its traceback, if it is a failure.
_GET = f"""
SELECT k.n, {_COLUMNS}, j.name AS job_name, j.namespace, j.jitter_us, o.content_type, o.size, o.truncated,
       {_shortened("r.output")} AS output, {_shortened("o.content")} AS content,
       coalesce(octet_length(r.output), octet_length(o.content), 0) AS stored_size,
       CASE WHEN r.own IS NULL THEN r.changed_task END AS changed_task,
       CASE WHEN r.status <> 'succeeded' OR r.attempt > 1 THEN (
           SELECT json_agg(a ORDER BY attempt) FROM (
               SELECT attempt, started_at, finished_at, reason, error, http_status, lease_owner AS worker, traceback
               FROM attempts x WHERE {_OF_RUN}) a) END AS attempts,
       r.status = 'failed' AND (SELECT count(*) > 0 FROM dead_runs x WHERE {_OF_RUN}) AS unresolved,
       CASE WHEN r.status = 'scheduled' THEN (
           SELECT min(fire_at) FROM triggers x WHERE {_OF_RUN} AND kind = 'run' AND fire_at < {HELD_UNTIL_SQL}
       ) END AS next_attempt_at,
       CASE WHEN r.error IS NOT NULL AND r.task_kind = 'workflow' THEN (
           SELECT CASE kind WHEN 'failed' THEN data -> 'traceback' END FROM workflow_events x WHERE {_OF_RUN}
           ORDER BY number DESC LIMIT 1) END AS workflow_traceback,
       CASE WHEN r.started_at - r.scheduled_at > interval '{LATE.total_seconds()} s' THEN (
           SELECT json_agg(json_build_array(began_at, ended_at, reason))
           FROM ({maintenance_sql("k.scheduled_at")}) m) END AS maintenance
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
CROSS JOIN LATERAL (SELECT * FROM runs x WHERE {_OF_RUN} LIMIT 1) r
CROSS JOIN LATERAL (SELECT * FROM jobs x WHERE x.partition_id = k.partition_id AND x.job_id = k.job_id LIMIT 1) j
LEFT JOIN LATERAL (
    SELECT content, content_type, size, truncated FROM run_outputs x WHERE r.output IS NULL AND {_OF_RUN}
    ORDER BY attempt DESC LIMIT 1
) o ON true
"""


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
    row: Any  # columns of `runs`
    attempts: list[Attempt]
    jitter: timedelta
    next_attempt_at: datetime | None
    maintenance: Sequence[Window] = ()  # read only if a run has started late
    output: Output | None = None
    traceback: Any = None  # a text, or the envelope of a codec; read only for a single run
    is_unresolved: bool = False  # has failed, and was neither retried nor dismissed

    @property
    def final(self) -> bool:
        return self.row.status in FINAL

    @property
    def had_upstreams(self) -> bool:
        """Whether it has waited for upstream jobs; backfills and retries only get their outputs."""
        return self.row.upstreams is not None and self.row.origin == "schedule"


def get(
    conn: Connection, key: RunKey, namespace: str, retention: timedelta, *, is_brief: bool = False
) -> Run:
    """Return a run with its output and tracebacks. Raises NotFoundError, or GoneError past the retention."""
    for row in named_rows(
        driver(conn), Days.of_keys([key]).bind(_GET), key_arguments([key]) | {"is_brief": is_brief}
    ):
        if row.namespace == namespace:
            return _run_of(key, row)
    if key.scheduled_at < database_now(conn) - retention:
        raise GoneError(f"runs are kept for {retention.days} days after their end")
    raise NotFoundError(f"run {key} not found")


async def get_all(conn: AsyncConnection[Any], keys: Sequence[RunKey]) -> list[Run | None]:
    """Return runs of any team as `get` does, in one statement.

    The result has None for a run that this shard does not have, for one with a large result, and for the oldest
    runs if the keys have too many days for one statement. The caller then uses `get`.
    """
    newest, *_ = groups(keys, lambda key: key)
    statement = Days.of_keys(newest).bind(_GET)
    cursor = await execute_long(conn, statement, key_arguments(keys) | {"is_brief": True}, named_rows=True)
    rows = {row.n: row for row in await cursor.fetchall() if not _is_shortened(row)}
    return [_run_of(key, rows[n]) if n in rows else None for n, key in enumerate(keys, start=1)]


def _is_shortened(row: Any) -> bool:
    return bool(len(row.output or row.content or b"") < row.stored_size)


def _run_of(key: RunKey, row: Any) -> Run:
    """Convert a row of _GET."""
    past = [
        Attempt(**fields | {name: _time(fields[name]) for name in ("started_at", "finished_at")})
        for fields in row.attempts or ()
    ]
    all_attempts = past + _last(row, past)
    traceback = None
    output = None
    if row.error is not None:
        traceback = row.traceback if row.reason in REASONS_WITH_TRACEBACK else None
        traceback = row.workflow_traceback if traceback is None else traceback
        if traceback and all_attempts and all_attempts[-1].attempt == row.attempt:
            all_attempts[-1] = replace(all_attempts[-1], traceback=traceback)
    if row.output is not None:
        output = Output(
            content=row.output,
            content_type=row.output_type,
            size=row.stored_size,
            truncated=_is_shortened(row),
        )
    elif row.content is not None:
        output = Output(
            content=row.content,
            content_type=row.content_type,
            size=row.size,
            truncated=row.truncated or _is_shortened(row),
        )
    maintenance = [
        Window(_time(began), _time(ended), reason) for began, ended, reason in row.maintenance or ()
    ]
    return Run(
        key=key,
        job_name=row.job_name,
        row=row,
        attempts=all_attempts,
        jitter=_delay(row),
        next_attempt_at=row.next_attempt_at,
        maintenance=maintenance,
        output=output,
        traceback=traceback,
        is_unresolved=row.unresolved,
    )


def _time(value: str | None) -> Any:
    return value and datetime.fromisoformat(value)


def just_started(
    key: RunKey, job_name: str, tier: str, task_kind: str, delay: timedelta = timedelta(0)
) -> Run:
    """Return a manual run as it is stored at its start, without reading it."""
    row = SimpleNamespace(**_NULLS)
    row.job_id = key.job_id
    row.scheduled_at = key.scheduled_at
    row.created_at = key.scheduled_at
    row.status = "scheduled"
    row.origin = "manual"
    row.tier = tier
    row.task_kind = task_kind
    row.attempt = 0
    row.job_version = 1
    row.cancel_requested = False
    return Run(
        key=key,
        job_name=job_name,
        row=row,
        attempts=[],
        jitter=delay,
        next_attempt_at=key.scheduled_at + delay,
    )


def kind(conn: Connection, key: RunKey, namespace: str, retention: timedelta) -> str:
    """Return the kind of the run's task. Raises like `get`, but reads less."""
    same = and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
    statement = (
        select(runs.c.task_kind).join(jobs, same).where(run_condition(key), jobs.c.namespace == namespace)
    )
    task_kind: str | None = conn.execute(statement).scalar()
    return task_kind if task_kind is not None else str(get(conn, key, namespace, retention).row.task_kind)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunFilter:
    """Filter for runs of a job; `start` and `before` limit the scheduled time (`before` is exclusive)."""

    statuses: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()
    reasons: tuple[str, ...] = ()
    start: datetime | None = None
    before: datetime | None = None
    cause: str | None = None  # see `causes`
    is_unresolved: bool = False  # only failures that were neither retried nor dismissed
    is_held: bool = False  # only runs that are due, and wait for a worker, a permit or another run
    in_progress: bool | None = None  # whether a live run is executed, or is a workflow that has started


def history(conn: Connection, job_id: UUID, run_filter: RunFilter, limit: int) -> list[Run]:
    """Return at most `limit` runs of a job, newest scheduled time first. Index: runs_pkey of each day, backwards.

    Cost: all rows read until `limit` of them match; a rare final status reads the job's whole history.
    """

    def of_job(table: Any) -> list[Any]:
        return [table.c.partition_id == partition_of(job_id), table.c.job_id == job_id]

    matching = _select().where(*of_job(runs), *conditions(run_filter))
    statement = matching.order_by(runs.c.scheduled_at.desc()).limit(limit)

    def read(days: Days) -> Iterable[Row[Any]]:
        return conn.execute(statement.where(days.clause(runs.c.scheduled_at)))

    return assembled(conn, list(islice(scan_matching(conn, run_filter, of_job, read), limit)))


def scan_matching[T](
    conn: Connection,
    run_filter: RunFilter,
    of_jobs: Callable[[Any], list[Any]],
    read: Callable[[Days], Iterable[T]],
) -> Iterator[T]:
    """Yield the rows that `read` returns for the days that can have matching runs, newest days first, lazily.

    `of_jobs` returns the conditions that select the jobs' rows in a table. Live runs and unresolved failures are
    listed in tables without days, so a search for them omits all other old days.
    """
    low = run_filter.start
    high = run_filter.before
    if run_filter.is_unresolved:
        in_span = Days.between(low, high).clause(dead_runs.c.scheduled_at)
        yield from read_each(conn, day_groups(conn, dead_runs, in_span, *of_jobs(dead_runs)), read)
        return
    is_live = run_filter.statuses and LIVE.issuperset(run_filter.statuses)
    horizon = conn.scalar(_HORIZON) if is_live else None
    if horizon is None or (low is not None and low >= horizon):
        yield from scan(driver(conn), read, low=low, high=high)
        return
    yield from scan(driver(conn), read, low=horizon, high=high)
    # The copies lack a column of the cause.
    criteria = [*of_jobs(old_live_runs), *conditions(replace(run_filter, cause=None), old_live_runs)]
    old_days = day_groups(conn, old_live_runs, old_live_runs.c.scheduled_at < horizon, *criteria)
    yield from read_each(conn, old_days, read)


def conditions(run_filter: RunFilter, table: Any = runs) -> list[Any]:
    """Return the filter's conditions on `runs`, or on a table or view of live runs."""
    clauses: list[Any] = [
        column.in_(values)
        for column, values in (
            (table.c.status, run_filter.statuses),
            (table.c.origin, run_filter.origins),
            (table.c.reason, run_filter.reasons),
        )
        if values
    ]
    if run_filter.is_held:  # a queue of workflows is meant to have waiting ones
        is_in_queue = and_(
            table.c.task_kind == "workflow", table.c.origin != "schedule", table.c.reason == "limit"
        )
        clauses.append(is_in_queue.is_not(True))
    if run_filter.start is not None:
        clauses.append(table.c.scheduled_at >= run_filter.start)
    if run_filter.before is not None:
        clauses.append(table.c.scheduled_at < run_filter.before)
    if run_filter.in_progress is not None:
        has_started = and_(table.c.task_kind == WORKFLOW, table.c.started_at.is_not(None))
        in_progress = or_(table.c.status == RunStatus.RUNNING, has_started)
        clauses.append(in_progress if run_filter.in_progress else ~in_progress)
    if run_filter.is_unresolved:
        failure = dead_runs.alias("failure")
        clauses.append(exists().where(_same(table, failure)).correlate(table))
    if run_filter.cause is not None:
        clauses.append(cause_of(table) == run_filter.cause)
    return clauses


def columns() -> list[Any]:
    """Return the columns of a Run, without those that are read only for a single one."""
    return [column for column in runs.c if column.name not in _LONG]


def _select() -> Any:
    return select(*columns(), jobs.c.name.label("job_name"), jobs.c.jitter_us).join(
        jobs, and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
    )


def assembled(conn: Connection, rows: Sequence[Row[Any]]) -> list[Run]:
    """Add attempts and pending triggers to runs. Index: attempts_pkey, triggers_job."""
    if not rows:
        return []
    past: dict[RunKey, list[Attempt]] = defaultdict(list)
    for row in read_in_groups(
        driver(conn), rows, lambda row: key_of(row.job_id, row.scheduled_at), partial(_past_attempts, conn)
    ):
        past[key_of(row.job_id, row.scheduled_at)].append(_attempt(row, row.started_at))
    due = _due(conn, [row for row in rows if row.status == RunStatus.SCHEDULED])
    unresolved = _unresolved(conn, [row for row in rows if row.status == RunStatus.FAILED])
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
            is_unresolved=key in unresolved,
        )
        for key, row in rows_by_key
    ]


def _past_attempts(conn: Connection, rows: Sequence[Row[Any]]) -> Iterable[Row[Any]]:
    keys = _key_table(rows)
    of_run = (
        select(*(column for column in attempts.c if column.name != "traceback"))
        .where(
            _same(attempts, keys), Days.of(row.scheduled_at for row in rows).clause(attempts.c.scheduled_at)
        )
        .order_by(attempts.c.attempt)  # also keeps the planner from comparing each key with a whole day
        .lateral()
    )
    return conn.execute(select(of_run).select_from(keys.join(of_run, true())).order_by(of_run.c.attempt))


def _delay(row: Row[Any]) -> timedelta:
    """Return what jitter or a delay has added to the scheduled time. Runs of older releases get the job's jitter."""
    if row.origin == "manual" and row.account:
        return account_of(row, row.scheduled_at, row.created_at).due_at - row.scheduled_at  # type: ignore[no-any-return]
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
        .where(triggers.c.kind == str(TriggerKind.RUN), triggers.c.fire_at < HELD_UNTIL)
    )
    return {key_of(row.job_id, row.scheduled_at): row.fire_at for row in pending}


def _unresolved(conn: Connection, rows: Sequence[Row[Any]]) -> set[RunKey]:
    if not rows:
        return set()
    keys = _key_table(rows)
    failures = select(dead_runs.c.job_id, dead_runs.c.scheduled_at).join(keys, _same(dead_runs, keys))
    return {key_of(*row) for row in conn.execute(failures)}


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


def _attempt(row: Row[Any], started_at: datetime | None) -> Attempt:
    return Attempt(
        attempt=row.attempt,
        started_at=started_at,
        finished_at=row.finished_at,
        reason=row.reason,
        error=row.error,
        http_status=row.http_status,
        worker=row.lease_owner,
    )
