"""Steps of a backfill: count the runs that have ended, start the next ones, and move the cursor, in one transaction.

The node that owns the job's partition makes the steps, so a stale node changes nothing. A step only selects times;
`runs/requested_runs.py` starts them. A node that dies between two steps leaves a consistent row for the next owner.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from typing import Any
from uuid import UUID

from psycopg import Connection
from psycopg.rows import class_row

from tocsin.model.backfill import FAILURES, Again, BackfillState, is_selected, room, times_in, without
from tocsin.model.status import FINAL, GapReason, RunStatus
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.related_runs import key_at, runs_of, states_of, with_newest_repairs
from tocsin.store.runs import requested_runs
from tocsin.store.schema import days
from tocsin.store.shards import ShardMap
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import MAX_DAYS, Days
from tocsin.store.triggers.partitions import Owned, fenced
from tocsin.store.triggers.plans import LOAD_SPECS, parse_spec

LOOK = 1000  # scheduled times examined in one step
MAX_OPEN_BACKFILLS = 1000  # backfills of one shard in one round

# Index: all of backfills_open, which is small; jobs_pkey. Teams take turns. A paused backfill needs steps only to
# count its last runs, or to end with its job.
OPEN = """
SELECT partition_id, backfill_id FROM backfills b
WHERE (partition_id = ANY(%s)) IS TRUE AND ended_at IS NULL AND (state <> 'paused' OR live <> '{}' OR EXISTS (
    SELECT FROM jobs j WHERE j.partition_id = b.partition_id AND j.job_id = b.job_id AND j.deleted_at IS NOT NULL))
ORDER BY row_number() OVER (PARTITION BY namespace ORDER BY backfill_id), backfill_id LIMIT %s
"""

# Index: backfills_pkey. A step that another connection is making, or a change by a user, is not waited for.
LOCK = """
SELECT job_id, spec_id, from_at, to_at, again, most, total, state, reason, cursor, succeeded, failed, cancelled,
       failures_in_row AS failures, live
FROM backfills WHERE partition_id = %s AND backfill_id = %s AND ended_at IS NULL FOR UPDATE SKIP LOCKED
"""

# Index: backfills_pkey, jobs_pkey. No run is added to a job that is being deleted. A pause locks the job before its
# backfills, and so does a step.
SHARE_JOB = """
SELECT CASE WHEN j.overlap <> 'allow' THEN j.max_running END AS max_running, j.pool,
       j.namespace || '/' || j.gate AS limit_key, j.deleted_at IS NOT NULL AS deleted
FROM backfills b JOIN jobs j USING (partition_id, job_id)
WHERE b.partition_id = %s AND b.backfill_id = %s FOR SHARE OF j
"""

# Index: gaps_pkey.
EXCLUDED = """
SELECT first_at, last_at FROM gaps
WHERE partition_id = %s AND job_id = %s AND first_at <= %s AND last_at >= %s AND reason = %s
"""

# Index: runs_queued of the last hour's days, one probe per partition; gate_queue_order. Whether runs on time have
# waited for a second for a worker of the pool, or for a permit of the concurrency limit.
CONTENDED = f"""
SELECT EXISTS (
    SELECT FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
    CROSS JOIN LATERAL (
        SELECT FROM runs r
        WHERE r.partition_id = o.partition_id AND r.status = 'queued' AND r.fired_at < %(now)s - interval '1 second'
          AND r.scheduled_at BETWEEN %(now)s - interval '1 hour' AND %(now)s AND ON_DAYS(r.scheduled_at)
          AND r.origin <> 'backfill'
          -- No join: the planner could begin with the jobs, and read all of them.
          AND coalesce(r.own ->> 'pool', (SELECT j.pool FROM jobs j
                                          WHERE j.partition_id = r.partition_id AND j.job_id = r.job_id)) = %(pool)s
        LIMIT 1
    ) waiting
) OR EXISTS (
    SELECT FROM gate_queue q
    JOIN {live_run_of("q")} r ON true
    WHERE q.gate = %(limit_key)s AND r.origin <> 'backfill'
)
"""


# Index: backfills_pkey.
MOVE = """
UPDATE backfills SET state = %(state)s, reason = %(reason)s, cursor = %(cursor)s, succeeded = %(succeeded)s,
       failed = %(failed)s, cancelled = %(cancelled)s, failures_in_row = %(failures)s, live = %(live)s,
       ended_at = CASE WHEN %(ended)s THEN %(now)s::timestamptz END
WHERE partition_id = %(partition)s AND backfill_id = %(id)s
"""


@dataclass(slots=True, kw_only=True)
class BackfillProgress:
    """Result of one step."""

    fired_at: datetime | None = None
    fenced: list[int] = field(default_factory=list)
    started: int = 0
    examined: int = 0  # scheduled times that the cursor has passed


@dataclass(slots=True)
class _Backfill:
    """Row of a backfill."""

    job_id: UUID
    spec_id: int
    from_at: datetime
    to_at: datetime
    again: str
    most: int
    total: int
    state: str
    reason: str | None
    cursor: datetime
    succeeded: int
    failed: int
    cancelled: int
    failures: int  # in a row
    live: list[datetime]


@dataclass(frozen=True, slots=True)
class _Job:
    """Job that is locked for the step."""

    max_running: int | None  # of its overlap policy
    pool: str
    limit_key: str | None
    deleted: bool


def open_backfills(conn: Connection, partitions: Sequence[int]) -> list[tuple[int, UUID]]:
    """Return the backfills of these partitions that have not ended, with their partition."""
    return [
        (partition, id_) for partition, id_ in conn.execute(OPEN, (array(partitions), MAX_OPEN_BACKFILLS))
    ]


def step(
    conn: Connection, owned: Owned, partition: int, backfill_id: UUID, retention: timedelta, shards: ShardMap
) -> BackfillProgress:
    """Make one step of a backfill. `owned` has all partitions of the node in this shard."""
    progress = BackfillProgress()
    with fenced(conn, {partition: owned[partition]}, progress) as args:
        if args is None:
            return progress
        job = conn.cursor(row_factory=class_row(_Job)).execute(SHARE_JOB, (partition, backfill_id)).fetchone()
        backfill = (
            conn.cursor(row_factory=class_row(_Backfill)).execute(LOCK, (partition, backfill_id)).fetchone()
        )
        if job is None or backfill is None:
            return progress
        now = args["now"]
        _count_ended(conn, backfill)
        if job.deleted and backfill.state != BackfillState.CANCELLED:
            backfill.state = BackfillState.CANCELLED
            backfill.reason = "the job was deleted"
        elif backfill.state == BackfillState.RUNNING and backfill.failures < FAILURES:
            limit = min(backfill.most, job.max_running or backfill.most)
            free = room(limit, len(backfill.live), contended=False)
            if free and _is_contended(conn, owned, job, now):
                free = room(limit, len(backfill.live), contended=True)
            if free and (runs := _next_times(conn, partition, backfill, free, now, retention, progress)):
                started = requested_runs.start(
                    conn, shards, backfill.job_id, runs, by="backfill", now=now, retention=retention
                )
                backfill.live += [key.scheduled_at for key in started]
                progress.started = len(started)
        if backfill.state != BackfillState.CANCELLED and not backfill.live and _is_complete(backfill):
            backfill.state = BackfillState.ENDED
            backfill.reason = None
        elif backfill.state == BackfillState.RUNNING and backfill.failures >= FAILURES:
            backfill.state, backfill.reason = (
                BackfillState.PAUSED,
                f"{backfill.failures} runs in a row failed",
            )
        _store(conn, partition, backfill_id, backfill, now)
    return progress


def _is_complete(backfill: _Backfill) -> bool:
    """Return whether no time is left. After too many failures no step moves the cursor to the end of the range."""
    ended_runs = backfill.succeeded + backfill.failed + backfill.cancelled
    has_run_all = backfill.failures >= FAILURES and ended_runs >= backfill.total
    return backfill.cursor >= backfill.to_at or has_run_all


def _is_contended(conn: Connection, owned: Owned, job: _Job, now: datetime) -> bool:
    arguments = {"partitions": list(owned), "now": now, "pool": job.pool, "limit_key": job.limit_key}
    statement = Days.between(now - timedelta(hours=1), now).bind(CONTENDED)
    ((contended,),) = conn.execute(statement, arguments).fetchall()
    return bool(contended)


def _count_ended(conn: Connection, backfill: _Backfill) -> None:
    """Count the live runs that have ended, in the order in which they ended."""
    runs = states_of(conn, [key_at(backfill.job_id, at) for at in backfill.live]).values()
    rows = [run for run in runs if run.status not in FINAL]
    rows += with_newest_repairs(conn, backfill.job_id, [run for run in runs if run.status in FINAL])
    ended = sorted(
        (row for row in rows if row.status in FINAL), key=lambda row: row.finished_at or row.scheduled_at
    )
    for row in ended:
        if row.status == RunStatus.SUCCEEDED:
            backfill.succeeded += 1
            backfill.failures = 0
        elif row.status == RunStatus.CANCELLED:
            backfill.cancelled += 1
        else:
            backfill.failed += 1
            backfill.failures += row.status == RunStatus.FAILED
    backfill.live = sorted(row.scheduled_at for row in rows if row.status not in FINAL)


def _next_times(
    conn: Connection,
    partition: int,
    backfill: _Backfill,
    free: int,
    now: datetime,
    retention: timedelta,
    progress: BackfillProgress,
) -> dict[datetime, Any]:
    """Select up to `free` times on at most MAX_DAYS days, and move the cursor behind the last time that was examined.

    Returns for each time its newest run, or None.
    """
    schedule = parse_spec(conn.execute(LOAD_SPECS, ([backfill.spec_id],)).fetchall()[0][1]).schedule
    selected: dict[datetime, Any] = {}
    written_days: set[date] = set()

    def has_room() -> bool:
        return len(selected) < free and len(written_days) < MAX_DAYS

    while has_room() and progress.examined < LOOK and backfill.cursor < backfill.to_at:
        # Few times at first: most steps need no more, and computing them delays the threads that fire.
        size = max(free - len(selected), min(4 * progress.examined, LOOK))
        times = times_in(schedule, backfill.cursor, backfill.to_at, size)
        runs = runs_of(conn, backfill.job_id, times)
        statuses = {at: run.status for at, run in runs.items()}
        statuses = without(statuses, times, _excluded(conn, partition, backfill.job_id, times))
        for at in times:
            if not has_room():
                break
            progress.examined += 1
            backfill.cursor = at
            if is_selected(statuses.get(at), Again(backfill.again)):
                selected[at] = runs.get(at)
                written_days.add(days.day_of(requested_runs.day_written(at, runs.get(at), now, retention)))
        else:
            if len(times) < size:
                backfill.cursor = backfill.to_at
    return selected


def _excluded(
    conn: Connection, partition: int, job_id: UUID, times: Sequence[datetime]
) -> list[tuple[datetime, datetime]]:
    """Return the gaps that the schedule itself excludes."""
    if not times:
        return []
    arguments = (partition, job_id, times[-1], times[0], GapReason.EXCLUDED)
    return [(first, last) for first, last in conn.execute(EXCLUDED, arguments)]


def _store(conn: Connection, partition: int, backfill_id: UUID, backfill: _Backfill, now: datetime) -> None:
    ended = backfill.state in (BackfillState.ENDED, BackfillState.CANCELLED) and not backfill.live
    conn.execute(
        MOVE,
        {
            "partition": partition,
            "id": backfill_id,
            "state": backfill.state,
            "reason": backfill.reason,
            "cursor": backfill.cursor,
            "succeeded": backfill.succeeded,
            "failed": backfill.failed,
            "cancelled": backfill.cancelled,
            "failures": backfill.failures,
            "live": backfill.live,
            "ended": ended,
            "now": now,
        },
    )
