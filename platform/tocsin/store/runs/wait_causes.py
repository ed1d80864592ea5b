"""Data on why a run is waiting: earlier runs, its concurrency limit, and the workers of its queue.

`tocsin_api.routes.explain_run` turns the data into messages. Each query selects a single run, job or concurrency
limit and has a LIMIT.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, and_, select, text

from tocsin.config.queues import consumed
from tocsin.ids import RunKey
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.store.cluster.workers import SlotHolder, read_slot_holders
from tocsin.store.concurrency.sql import queue_order
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import jobs, live_runs, overflow, partitions, runs

MAX_BLOCKING_RUNS = 5  # blocking runs to return
MAX_RUNS_AHEAD = 1_000  # maximum count of runs ahead
_RUNNING_DAYS = timedelta(days=2)  # maximum age of earlier runs


@dataclass(frozen=True, slots=True, kw_only=True)
class Blocker:
    """Run that another run is waiting for."""

    key: RunKey
    job_name: str | None
    status: str | None
    since: datetime | None
    until: datetime | None = None  # end of the run
    stands_for: datetime | None = None  # its scheduled time, if its key may have another one


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedLimit:
    """Shared concurrency limit, and the position of a run in its queue."""

    limit_key: str  # namespace, a slash, and the key
    most: int | None  # concurrent runs
    per_minute: int | None
    ahead: int
    is_paused: bool  # a paused workflow gets no permit


@dataclass(frozen=True, slots=True, kw_only=True)
class Workers:
    """Number of workers that consume a queue, and their slots."""

    serving: int
    out_of_service: int  # cordoned or draining
    slots: int
    running: int
    slot_holders: list[SlotHolder]


# Index: runs_limited.
def earlier_runs(conn: Connection, key: RunKey) -> list[Blocker]:
    """Return the active runs of the same job that its overlap policy counts."""
    run = live_runs.c
    active = and_(run.limited, run.status.in_(("running", "queued", "scheduled")), run.attempt > 0)
    statement = _of_job(live_runs, key).where(active).order_by(run.scheduled_at)
    return _blockers(conn, statement.limit(MAX_BLOCKING_RUNS))


# Index: runs_pkey of the days between.
def running_at(conn: Connection, key: RunKey, at: datetime) -> list[Blocker]:
    """Return the runs of the same job that were running at the given time."""
    begun = and_(
        runs.c.scheduled_at >= at - _RUNNING_DAYS,
        runs.c.scheduled_at <= at,
        runs.c.started_at <= at,
        runs.c.finished_at.is_(None) | (runs.c.finished_at >= at),
    )
    return _blockers(
        conn, _of_job(runs, key).where(begun).order_by(runs.c.scheduled_at.desc()).limit(MAX_BLOCKING_RUNS)
    )


def _of_job(table: Any, key: RunKey) -> Any:
    same_job = and_(jobs.c.partition_id == table.c.partition_id, jobs.c.job_id == table.c.job_id)
    other_runs = and_(
        table.c.partition_id == key.partition,
        table.c.job_id == key.job_id,
        table.c.scheduled_at != key.scheduled_at,
    )
    columns = (table.c.job_id, table.c.scheduled_at, table.c.status, table.c.started_at, table.c.finished_at)
    return select(*columns, jobs.c.name).join(jobs, same_job).where(other_runs)


def _blockers(conn: Connection, statement: Any) -> list[Blocker]:
    return [
        Blocker(
            key=key_of(row.job_id, row.scheduled_at),
            job_name=row.name,
            status=row.status,
            since=row.started_at,
            until=row.finished_at,
        )
        for row in conn.execute(statement)
    ]


# Index: gate_queue_pkey, then gate_queue_requested.
_SHARED = text(f"""
SELECT q.gate,
       CASE WHEN r.own IS NOT NULL THEN (r.own #>> '{{concurrency,max}}')::int
            WHEN j.gate IS NOT NULL AND j.definition #>> '{{concurrency,overlap}}' = 'queue' THEN j.max_running END,
       (coalesce(r.own, j.definition) #>> '{{concurrency,perMinute}}')::int,
       (SELECT count(*) FROM (SELECT FROM gate_queue o WHERE o.gate = q.gate
          AND ({queue_order("o")}) < ({queue_order("q")}) LIMIT :most) ahead),
       EXISTS (SELECT FROM workflow_inbox i WHERE i.partition_id = q.partition_id AND i.job_id = q.job_id
               AND i.scheduled_at = q.scheduled_at AND i.kind = 'pause')
FROM gate_queue q
JOIN runs r ON r.partition_id = q.partition_id AND r.job_id = q.job_id AND r.scheduled_at = q.scheduled_at
JOIN jobs j ON j.partition_id = q.partition_id AND j.job_id = q.job_id
WHERE q.partition_id = :partition AND q.job_id = :job AND q.scheduled_at = :at
""")


def shared_limit(conn: Connection, key: RunKey) -> SharedLimit | None:
    """Return the shared limit that a run is waiting for, if any. `ahead` counts only runs in this database."""
    parameters = {
        "partition": key.partition,
        "job": key.job_id,
        "at": key.scheduled_at,
        "most": MAX_RUNS_AHEAD,
    }
    row = conn.execute(_SHARED, parameters).first()
    if row is None:
        return None
    limit_key, most, per_minute, ahead, is_paused = row
    return SharedLimit(
        limit_key=limit_key, most=most, per_minute=per_minute, ahead=ahead, is_paused=is_paused
    )


# Index: permits_pkey, in the partition of the namespace.
_HOLDERS = text("""
SELECT job_id, scheduled_at, granted_at FROM permits
WHERE partition_id = :partition AND starts_with(gate, :limit_key) AND (gate = :limit_key OR :all) AND NOT ended
ORDER BY granted_at LIMIT :shown
""")


def permit_holders(conn: Connection, partition: int, limit_key: str) -> list[Blocker]:
    """Return the runs that have held a permit the longest; the key `team/` selects all limits of a team."""
    parameters = {
        "partition": partition,
        "limit_key": limit_key,
        "all": limit_key.endswith("/"),
        "shown": MAX_BLOCKING_RUNS,
    }
    return [
        Blocker(key=key_of(row.job_id, row.scheduled_at), job_name=None, status=None, since=row.granted_at)
        for row in conn.execute(_HOLDERS, parameters)
    ]


def named(conn: Connection, blocker: Blocker, namespace: str) -> Blocker | None:
    """Return a permit holder with the name of its job, or None if it has ended or belongs to another team."""
    key = blocker.key
    same_job = and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
    row = conn.execute(
        select(jobs.c.name, runs.c.status)
        .join(jobs, same_job)
        .where(
            runs.c.partition_id == key.partition,
            runs.c.job_id == key.job_id,
            runs.c.scheduled_at == key.scheduled_at,
            jobs.c.namespace == namespace,
        )
    ).first()
    return row and Blocker(key=key, job_name=row.name, status=row.status, since=blocker.since)


# Reads the whole table, which has one row per worker.
_WORKERS = text("""
SELECT count(*) FILTER (WHERE duty = 'serving'), count(*) FILTER (WHERE duty <> 'serving'),
       coalesce(sum(slots) FILTER (WHERE duty = 'serving'), 0),
       coalesce(sum(running) FILTER (WHERE duty = 'serving'), 0), jsonb_agg(slot_holders)
FROM workers WHERE expires_at > clock_timestamp() AND (queues IS NULL OR queues && CAST(:queues AS text[]))
""")


def workers_of(conn: Connection, tier: str, pool: str, kind: str, spread: int) -> Workers:
    """Return the workers for runs of this tier, pool and kind. Workers register in the first shard."""
    group = kind if kind in OWN_QUEUES else ""
    queues = consumed([tier], [pool], spread, [group])
    serving, out, slots, running, columns = conn.execute(_WORKERS, {"queues": queues}).one()
    holders = [holder for holder in read_slot_holders(columns or ()) if holder.kind == group]
    return Workers(serving=serving, out_of_service=out, slots=slots, running=running, slot_holders=holders)


def awaited_target(run: Any) -> Any:
    """Return SQL for the target that a queued run waits for: empty for any slot, NULL if it is in the broker.

    Index: overflow_pkey.
    """
    same_attempt = (overflow.c[name] == run.c[name] for name in ("job_id", "scheduled_at", "attempt"))
    return select(overflow.c.target).where(*same_attempt).correlate(run).scalar_subquery()


def awaited_target_of(conn: Connection, key: RunKey) -> str | None:
    """Return the `awaited_target` of one run."""
    return conn.execute(select(awaited_target(runs)).select_from(runs).where(run_condition(key))).scalar()


# Index: partitions_pkey.
def is_unconfirmed(conn: Connection, key: RunKey, fired_at: datetime) -> bool:
    """Return whether the broker has not confirmed the message of a run that was queued at `fired_at`."""
    watermark = conn.execute(
        select(partitions.c.watermark < fired_at).where(partitions.c.partition_id == key.partition)
    ).scalar()
    return bool(watermark)


# Reads the whole table, which has one row per node. Members of ZooKeeper are not in it.
_NODE = text("""
SELECT count(*) = 0 OR count(*) FILTER (WHERE node_id = :node AND expires_at > clock_timestamp()) > 0
FROM nodes WHERE expires_at > clock_timestamp() - interval '1 day'
""")


def is_live(conn: Connection, node: str) -> bool:
    """Return whether this node has renewed its membership, as far as the first shard knows."""
    return bool(conn.execute(_NODE, {"node": node}).scalar())


def owner_of(conn: Connection, partition: int) -> str | None:
    """Return the node that acquired the partition last; None if it has released it. Index: partitions_pkey."""
    statement = select(partitions.c.owner).where(partitions.c.partition_id == partition)
    owner: str | None = conn.execute(statement).scalar()
    return owner


def pool_and_overlap(conn: Connection, key: RunKey) -> tuple[str, str]:
    """Return the pool and the overlap policy of a run's job. Index: jobs_pkey."""
    this_job = and_(jobs.c.partition_id == key.partition, jobs.c.job_id == key.job_id)
    pool, overlap = conn.execute(select(jobs.c.pool, jobs.c.overlap).where(this_job)).one()
    return pool, overlap
