"""Runs that a run is waiting for: earlier runs of its job, and the runs under its concurrency limit.

`tocsin_api.routes.explain_run` turns the data into messages. Each query selects a single run, job or concurrency
limit and has a LIMIT.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, and_, select, text

from tocsin.ids import RunKey
from tocsin.store.concurrency.sql import queue_order
from tocsin.store.runs.manual import key_of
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


# Index: gate_queue_pkey, then gate_queue_order.
_AHEAD = text(f"""
SELECT (SELECT count(*) FROM (SELECT FROM gate_queue o WHERE o.gate = q.gate
          AND ({queue_order("o")}) < ({queue_order("q")}) LIMIT :most) ahead)
FROM gate_queue q WHERE q.partition_id = :partition AND q.job_id = :job AND q.scheduled_at = :at
""")


def runs_ahead(conn: Connection, key: RunKey) -> int | None:
    """Return how many runs of this database get a permit before a run; None if the run waits for no permit."""
    parameters = {
        "partition": key.partition,
        "job": key.job_id,
        "at": key.scheduled_at,
        "most": MAX_RUNS_AHEAD,
    }
    return conn.execute(_AHEAD, parameters).scalar()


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


def awaited_target(run: Any) -> Any:
    """Return SQL for the target that a queued run waits for: empty for any slot, NULL if it is in the broker.

    Index: overflow_pkey.
    """
    same_attempt = (overflow.c[name] == run.c[name] for name in ("job_id", "scheduled_at", "attempt"))
    return select(overflow.c.target).where(*same_attempt).correlate(run).scalar_subquery()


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


def overlap_of(conn: Connection, key: RunKey) -> str:
    """Return the overlap policy of a run's job. Index: jobs_pkey."""
    this_job = and_(jobs.c.partition_id == key.partition, jobs.c.job_id == key.job_id)
    overlap: str = conn.execute(select(jobs.c.overlap).where(this_job)).scalar_one()
    return overlap
