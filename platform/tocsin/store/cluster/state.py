"""State of a shard for the metrics: overdue triggers, waiting and failed runs, stuck workflows, and workers.

One node reads it for the whole cluster (`beatshard/services/cluster_state.py`); docs/operation/monitoring.md uses the
same names. The cost is one index entry for everything that waits, and one row per run: almost nothing on an idle
system, a second for a million.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import timedelta

from psycopg import Connection

from tocsin.model.status import Tier
from tocsin.model.wait import WaitCode
from tocsin.store.cluster import teams
from tocsin.store.concurrency import queue
from tocsin.store.concurrency.queue import WaitingRuns
from tocsin.store.delayed.sql import SHARD_COUNTS
from tocsin.store.run_sql.stuck import ServedQueues
from tocsin.store.schema import days
from tocsin.store.shards import snapshots
from tocsin.store.shards.connections import session_settings

OVERDUE_SECONDS = 10.0  # after which a trigger that was not fired counts as overdue
REMEMBERED = timedelta(minutes=10)  # how long a lost worker is reported
SESSION = {
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",  # without statistics, the planner would read a whole day through runs_recent
    "max_parallel_workers_per_gather": "0",
    "statement_timeout": "30s",
    "lock_timeout": "3s",
}

# Index: triggers_pkey. Cost: the triggers that are due and not fired yet.
_DUE = """
SELECT coalesce(sum(late), 0)::int8, coalesce(extract(epoch FROM (SELECT clock_timestamp()) - min(oldest)), 0)::float8
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT count(*) FILTER (WHERE fire_at <= (SELECT clock_timestamp()) - %(grace)s) AS late, min(fire_at) AS oldest
    FROM triggers t WHERE t.partition_id = o.partition_id AND t.fire_at <= (SELECT clock_timestamp())
) t
"""

# Indexes: runs_queued, runs_leased, runs_limited. Cost: the rows of all runs that wait or run.
_RUNS = """
SELECT tier, 'queued', count(*), extract(epoch FROM (SELECT clock_timestamp()) - min(fired_at))::float8
FROM live_runs WHERE status = 'queued' AND partition_id = ANY(%(partitions)s) GROUP BY tier
UNION ALL
SELECT tier, 'running', count(*), 0 FROM live_runs
WHERE status = 'running' AND partition_id = ANY(%(partitions)s) GROUP BY tier
UNION ALL
SELECT tier, 'waiting', count(*), 0 FROM live_runs
WHERE limited AND status = 'waiting' AND partition_id = ANY(%(partitions)s) GROUP BY tier
"""

# First shard only; both tables are small. A worker that shuts down normally removes its row.
_CLUSTER = """
SELECT (SELECT count(*) FROM dead_messages),
       count(*) FILTER (WHERE expires_at > now()),
       count(*) FILTER (WHERE expires_at <= now() AND expires_at > now() - %s)
FROM workers
"""


@dataclass(slots=True, kw_only=True)
class ShardState:
    """State of a shard. Ages are in seconds, 0 when there is nothing."""

    partitions: int = 0
    overdue: int = 0  # triggers not fired OVERDUE_SECONDS after they were due
    oldest_due: float = 0.0
    runs: dict[tuple[Tier, str], int] = field(default_factory=dict)  # by tier and state
    oldest_queued: dict[Tier, float] = field(default_factory=dict)
    teams: list[str] = field(default_factory=list)
    failures: Counter[str] = field(default_factory=Counter)  # unresolved ones, by team
    stuck_workflows: Counter[str] = field(default_factory=Counter)  # by team
    awaiting_permit: list[WaitingRuns] = field(default_factory=list)  # runs that wait for a limit
    waiting: Counter[tuple[str, str, WaitCode]] = field(default_factory=Counter)  # by team, tier and cause
    delayed: dict[str, int] = field(default_factory=dict)  # tasks that are not sent yet, by status
    oldest_delayed: float = 0.0  # time since the oldest of them was due, without the failed ones
    days_missing: int = 0  # days without partitions that maintenance should have created
    snapshot_age: int = 0  # transactions


@dataclass(slots=True, kw_only=True)
class ClusterState:
    """State that the first shard stores for the cluster."""

    dead_messages: int = 0
    workers: int = 0
    lost_workers: int = 0  # disappeared within REMEMBERED without shutting down


def read_shard(
    conn: Connection, partitions: Collection[int], days_ahead: int, served: ServedQueues = None
) -> ShardState:
    """Return the state of these partitions; the connection must have the settings of SESSION."""
    arguments = {"partitions": sorted(partitions), "grace": timedelta(seconds=OVERDUE_SECONDS)}
    state = ShardState(partitions=len(partitions))
    with session_settings(conn):
        ((state.overdue, state.oldest_due),) = conn.execute(_DUE, arguments).fetchall()
        for tier, status, count, age in conn.execute(_RUNS, arguments):
            state.runs[Tier(tier), status] = count
            if status == "queued":
                state.oldest_queued[Tier(tier)] = age
        state.awaiting_permit = queue.waiting_runs(conn)
        state.teams = teams.names(conn)
        # Without a limit, because an alert watches the growth of the total.
        state.failures = teams.failures(conn, partitions, is_limited=False).by_team
        state.stuck_workflows = teams.stuck_workflows(conn, partitions, served)
        for status, count, age in conn.execute(SHARD_COUNTS):
            state.delayed[status] = count
            if status != "failed":
                state.oldest_delayed = max(state.oldest_delayed, age)
        state.snapshot_age = snapshots.oldest(conn).transactions
        state.days_missing = len(days.missing_days(conn, days_ahead))
    return state


def read_cluster(conn: Connection) -> ClusterState:
    """Return the cluster's state from the first shard."""
    with session_settings(conn):
        ((messages, workers, lost),) = conn.execute(_CLUSTER, (REMEMBERED,)).fetchall()
    return ClusterState(dead_messages=messages, workers=workers, lost_workers=lost)
