"""Cause of a waiting run's wait, from the run and from the workers and permits in other databases.

The explanation of a run, the lists, their counts and the metrics all get the cause from `WaitState.cause_of`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import cache, partial
from typing import Any, NamedTuple

import psycopg

from tocsin.config.queues import consumed
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import Reason, RunStatus
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.model.wait import WaitCode
from tocsin.store.cluster.workers import SlotHolder, read_slot_holders
from tocsin.store.concurrency.permits import home_of
from tocsin.store.concurrency.sql import COUNT
from tocsin.store.runs.waiting import WaitingRun
from tocsin.store.shards import Shard

GRACE = timedelta(seconds=10)  # normal delay until a node publishes a due run
DELIVERY = timedelta(seconds=1)  # longest time until a worker with a free slot takes a stored message
# Calls a function with a connection to a shard. Raises ShardUnavailableError.
RunIn = Callable[[Shard, Callable[[psycopg.Connection[Any]], Any]], Any]


class PermitUsage(NamedTuple):
    """Use of one concurrency limit."""

    running: int = 0  # runs with a permit
    recent_runs: int = 0  # that count for the rate of the team
    recent_attempts: int = 0  # that count for the rate of the limit


@dataclass(frozen=True, slots=True, kw_only=True)
class Workers:
    """Number of workers that consume a queue, and their slots."""

    serving: int
    out_of_service: int  # cordoned or draining
    slots: int
    running: int
    slot_holders: list[SlotHolder]


class WaitState:
    """Workers and permits that runs wait for. Each is read once, when the first run needs it."""

    def __init__(self, settings: Settings, run_in: RunIn) -> None:
        self._settings = settings
        self._run_in = run_in
        self.workers = cache(self._read_workers)
        self.permits = cache(self._read_permits)

    def cause_of(self, run: WaitingRun) -> WaitCode:
        """Return the cause of a run's wait. Raises ShardUnavailableError without the first shard."""
        is_overdue = run.read_at - run.since > GRACE
        if run.status == RunStatus.QUEUED:
            is_unsent = run.is_unconfirmed and is_overdue and run.awaited_target is None
            return WaitCode.BROKER_DOWN if is_unsent else self.worker_cause(run)
        if run.limit_key is not None:
            return self._permit_cause(run, run.limit_key)
        if run.status == RunStatus.WAITING:
            return WaitCode.OVERLAP
        if run.reason == Reason.UPSTREAM:
            return WaitCode.UPSTREAM
        if run.is_halted:
            return WaitCode.MAINTENANCE
        return WaitCode.NOT_FIRED if is_overdue else WaitCode.QUEUED

    def worker_cause(self, run: WaitingRun) -> WaitCode:
        """Return why no worker has claimed a queued run."""
        workers = self.workers(run.tier, run.pool, run.kind)
        if not workers.serving:
            return WaitCode.NO_WORKER
        # Without a broker, every message begins in the line for any slot.
        is_new = (
            not self._settings.has_broker and run.awaited_target == "" and run.read_at - run.since < DELIVERY
        )
        if (run.awaited_target is not None and not is_new) or workers.running >= workers.slots:
            return WaitCode.WORKERS_FULL
        return WaitCode.QUEUED

    def is_quota_full(self, team: str) -> bool:
        """Return whether a team has as many concurrent runs as its quota allows."""
        quota = self._settings.policy.quota_of(team).runs_at_once
        return _has_reached(sum(usage.running for usage in self.permits(team).values()), quota)

    def is_quota_rate_reached(self, team: str) -> bool:
        """Return whether a team has started as many runs in the last minute as its quota allows."""
        quota = self._settings.policy.quota_of(team).runs_per_minute
        return _has_reached(sum(usage.recent_runs for usage in self.permits(team).values()), quota)

    def _permit_cause(self, run: WaitingRun, limit_key: str) -> WaitCode:
        if run.is_paused:
            return WaitCode.PAUSED
        if run.is_retry and run.per_minute is not None:
            return WaitCode.RATE
        usage = self.permits(run.team).get(limit_key, PermitUsage())
        if _has_reached(usage.running, run.max_running):
            return WaitCode.SHARED_LIMIT
        if _has_reached(usage.recent_attempts, run.per_minute):
            return WaitCode.RATE
        if self.is_quota_full(run.team) or self.is_quota_rate_reached(run.team):
            return WaitCode.TEAM_LIMIT
        # No limit is reached: the run waits for its turn, behind a run with a lower limit or for a node's next round.
        if run.max_running is not None:
            return WaitCode.SHARED_LIMIT
        return WaitCode.TEAM_LIMIT if run.per_minute is None else WaitCode.RATE

    def _read_workers(self, tier: str, pool: str, kind: str) -> Workers:
        spread = self._settings.queue_spread
        read = partial(_workers_of, tier=tier, pool=pool, kind=kind, spread=spread)
        workers: Workers = self._run_in(self._settings.shards.shards[0], read)
        return workers

    def _read_permits(self, team: str) -> dict[str, PermitUsage]:
        try:
            home = self._settings.shards.shard_of(home_of(team))
            return dict(self._run_in(home, partial(_permit_usage, namespace=team)))
        except ShardUnavailableError:  # the runs of other shards stay visible
            return {}


def _has_reached(used: int, limit: int | None) -> bool:
    return limit is not None and used >= limit


def _permit_usage(conn: psycopg.Connection[Any], namespace: str) -> dict[str, PermitUsage]:
    """Return the use of each limit of a team, counted as a node counts it when it grants permits."""
    rows = conn.execute(COUNT, (home_of(namespace), f"{namespace}/"))
    return {key: PermitUsage(running, first, first + further) for key, running, first, further in rows}


# Reads the whole table, which has one row per worker.
_WORKERS = """
SELECT count(*) FILTER (WHERE duty = 'serving'), count(*) FILTER (WHERE duty <> 'serving'),
       coalesce(sum(slots) FILTER (WHERE duty = 'serving'), 0),
       coalesce(sum(running) FILTER (WHERE duty = 'serving'), 0), jsonb_agg(slot_holders)
FROM workers WHERE expires_at > clock_timestamp() AND (queues IS NULL OR queues && %s::text[])
"""


def _workers_of(conn: psycopg.Connection[Any], tier: str, pool: str, kind: str, spread: int) -> Workers:
    """Return the workers for runs of this tier, pool and kind. Workers register in the first shard."""
    group = kind if kind in OWN_QUEUES else ""
    queues = consumed([tier], [pool], spread, [group])
    ((serving, out, slots, running, columns),) = conn.execute(_WORKERS, (queues,)).fetchall()
    holders = [holder for holder in read_slot_holders(columns or ()) if holder.kind == group]
    return Workers(serving=serving, out_of_service=out, slots=slots, running=running, slot_holders=holders)
