"""Backlog: queued runs by tier, pool and kind, which together determine the queue (`config/queues`)."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import Any, NamedTuple

import psycopg

from tocsin.config.queues import consumed
from tocsin.model.job import DEFAULT_POOL
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import OWN_QUEUES, worker_command
from tocsin.store.run_sql.routing import POOL

_JOBS = 10_000  # number of newest jobs that are checked for the queues they use

# Index: jobs_newest.
_USED = """
SELECT DISTINCT namespace, tier, pool, task_kind FROM (
    SELECT namespace, tier, pool, task_kind FROM jobs WHERE deleted_at IS NULL ORDER BY job_id DESC LIMIT %s
) newest
"""
# Index: runs_queued, jobs_pkey. Cost: only the queued runs.
_QUEUED = f"""
SELECT r.tier, {POOL}, r.task_kind, count(*), clock_timestamp() - min(r.fired_at)
FROM live_runs r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE r.status = 'queued' GROUP BY 1, 2, 3
"""
# Indexes: runs_queued and runs_leased. Cost: one index entry per run.
ACTIVE = """
SELECT (SELECT count(*) FROM live_runs WHERE status = 'queued')
     + (SELECT count(*) FROM live_runs WHERE status = 'running')
"""
# The table is small.
_SERVED = """
SELECT name, count(w.worker_id) FROM unnest(%s::text[]) AS name LEFT JOIN workers w
  ON w.expires_at > clock_timestamp() AND w.duty = 'serving' AND (w.queues IS NULL OR name = ANY(w.queues))
GROUP BY name
"""


class QueueGroup(NamedTuple):
    """Tier, pool and kind of runs that share queues."""

    tier: str
    pool: str = DEFAULT_POOL
    kind: str = ""  # only for kinds with separate queues

    def queues(self, spread: int) -> list[str]:
        """Return the names of its queues; each message is in one of them."""
        return consumed([self.tier], [self.pool], spread, [self.kind])

    @property
    def worker_command(self) -> str:
        """Return the command that starts a worker for these runs."""
        return worker_command(self.kind, self.tier, self.pool)


class QueuedRuns(NamedTuple):
    """Runs that no worker has claimed."""

    runs: int = 0
    age: timedelta = timedelta(0)  # waiting time of the oldest run

    def __add__(self, other: object) -> QueuedRuns:
        """Combine the values of two shards."""
        assert isinstance(other, QueuedRuns)
        return QueuedRuns(self.runs + other.runs, max(self.age, other.age))


ALWAYS = frozenset(QueueGroup(tier.value) for tier in Tier)  # every cluster has queues for these


def used(conn: psycopg.Connection[Any]) -> set[QueueGroup]:
    """Return the queues that the newest jobs of a shard use."""
    return {group for _, group in used_by_teams(conn)}


def used_by_teams(conn: psycopg.Connection[Any]) -> set[tuple[str, QueueGroup]]:
    """Return the same queues, each with the teams of its jobs."""
    return {(team, _use(*row)) for team, *row in conn.execute(_USED, (_JOBS,))}


def queued(conn: psycopg.Connection[Any]) -> dict[QueueGroup, QueuedRuns]:
    """Return the queued runs of a shard."""
    return total(
        (_use(tier, pool, kind), QueuedRuns(runs, age))
        for tier, pool, kind, runs, age in conn.execute(_QUEUED)
    )


def read_queued(conn: psycopg.Connection[Any]) -> list[tuple[QueueGroup, QueuedRuns]]:
    """Return the queued runs of a shard, and empty entries for the queues that its jobs use; `total` adds them up."""
    return [*((use, QueuedRuns()) for use in used(conn)), *queued(conn).items()]


def served(conn: psycopg.Connection[Any], queues: Iterable[str]) -> dict[str, int]:
    """Return how many workers take runs from each of these queues, as the first shard knows them.

    The broker's count of consumers is not usable: a worker without free slots stops consuming for a while.
    """
    return dict(conn.execute(_SERVED, (list(queues),)).fetchall())


def total(parts: Iterable[tuple[QueueGroup, QueuedRuns]]) -> dict[QueueGroup, QueuedRuns]:
    """Add up the entries by use."""
    totals: dict[QueueGroup, QueuedRuns] = {}
    for use, part in parts:
        totals[use] = totals[use] + part if use in totals else part
    return totals


def _use(tier: str, pool: str, kind: str) -> QueueGroup:
    return QueueGroup(tier, pool, kind if kind in OWN_QUEUES else "")
