"""Grant permits to runs that wait for a concurrency limit shared by several jobs (`tocsin.store.concurrency`).

One daemon thread per node serves the namespaces whose permits are stored in a partition of this node, so no shard's
firing waits for another shard. Each round reads the waiting runs of all shards, oldest request first, and the
permits of runs that have ended; writes the new permits; and last gives their runs a trigger. A node that dies in
between leaves permits whose runs still wait: the next round, on any node, releases them.

A round starts on a notification, otherwise every second, and sooner while runs are waiting.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TypeVar

from psycopg import Connection

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.model.policy import WaitingRun
from tocsin.runtime import crash_points
from tocsin.store.concurrency import permits, queue
from tocsin.store.concurrency.permits import Permit
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import transaction
from tocsin.store.shards.day_ranges import groups

log = logging.getLogger(__name__)
T = TypeVar("T")
BUSY_INTERVAL = 0.25  # seconds between two rounds while runs wait
MAX_WAITING_RUNS = 200  # waiting runs read per limit and shard in one round
MAX_GRANTED_RUNS = 1000  # the same for a limit with more free permits than that


class PermitGranter(PeriodicService):
    """Service that grants permits. It is woken when a run has begun to wait for a limit, or one has ended."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("permits")
        self._loops, self._settings = loops, settings
        self._reachable: list[Shard] = []  # in this round; runs of other shards wait and keep their permits

    def run_round(self) -> float | None:
        """Grant the permits that are free."""
        keys_by_namespace = self._limit_keys()
        for namespace, limit_keys in keys_by_namespace.items():
            self.attempt(f"team {namespace}", self._grant, namespace, limit_keys)
        return BUSY_INTERVAL if keys_by_namespace else None

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("gates_wait item=%s error=%s", item, reason)

    def _log_failure(self, item: str, error: Exception) -> None:
        log.error("gates_failed item=%s", item, exc_info=error)

    def _limit_keys(self) -> dict[str, set[str]]:
        """Return the limits that runs wait for, by namespace, where this node grants the permits."""
        limit_keys: dict[str, set[str]] = defaultdict(set)
        self._reachable = []
        for shard in [loop.shard for loop in self._loops if not loop.down]:
            shard_keys = self.attempt(f"shard {shard.name}", self._run_in, shard, queue.limit_keys)
            if shard_keys is None:
                continue
            self._reachable.append(shard)
            for limit_key in shard_keys:
                namespace = limit_key.partition("/")[0]
                if any(loop.owns(permits.home_of(namespace)) for loop in self._loops):
                    limit_keys[namespace].add(limit_key)
        return limit_keys

    def _grant(self, namespace: str, limit_keys: set[str]) -> None:
        home_partition = permits.home_of(namespace)
        held = self._run_at(home_partition, lambda conn: permits.held(conn, namespace))
        states = self._states(held)
        ended = [permit for permit in held if permit.key in states and states[permit.key].has_ended]
        in_queue = {key for key, state in states.items() if state.is_waiting and not state.has_ended}
        retries = {key for key in in_queue if states[key].awaits_retry}
        live = Counter(permit.limit_key for permit in held) - Counter(permit.limit_key for permit in ended)
        waiting = self._next_runs(limit_keys, live, has_retries=bool(retries))
        waiting.sort(key=lambda run: (run.requested_at, run.key.scheduled_at, run.key.job_id))
        permitted = {permit.key for permit in held}
        candidates = [run for run in waiting if run.key not in permitted]
        candidates += [replace(run, has_permit=True) for run in waiting if run.key in retries]
        quota = self._settings.policy.quota_of(namespace)
        limits = quota.runs_at_once, quota.runs_per_minute
        granted = self._run_at(
            home_partition, lambda conn: permits.grant_next(conn, namespace, ended, candidates, *limits)
        )
        if granted:
            crash_points.point("after-permit-before-admission")
        self._admit([*(in_queue - retries), *granted])

    def _next_runs(self, limit_keys: set[str], live: Counter[str], *, has_retries: bool) -> list[WaitingRun]:
        """Return the waiting runs that may get a permit; `live` counts the permits in use.

        The first run of a limit shows how many are free, so the queue behind a full limit is not read.
        """
        # Shards are read one after the other. A run that is created meanwhile could overtake one in an earlier shard.
        has_several = len(self._reachable) > 1
        times = {shard: self._run_in(shard, queue.now) if has_several else None for shard in self._reachable}
        first_runs, had_ended_run = self._heads(times, limit_keys, 1)
        free = {run.limit_key: run.most - live[run.limit_key] for run in first_runs if run.most is not None}
        with_room = {
            run.limit_key
            for run in first_runs
            if has_retries or run.most is None or run.most - live[run.limit_key] > 1
        }
        # A run that has ended hides the next one of its shard.
        longer = with_room | had_ended_run
        keys_by_count: dict[int, set[str]] = defaultdict(set)
        for limit_key in longer:
            keys_by_count[min(max(free.get(limit_key, 0), MAX_WAITING_RUNS), MAX_GRANTED_RUNS)].add(limit_key)
        waiting = [run for run in first_runs if run.limit_key not in longer]
        for count, keys in keys_by_count.items():
            waiting += self._heads(times, keys, count)[0]
        return waiting

    def _heads(
        self, times: dict[Shard, datetime | None], limit_keys: set[str], count: int
    ) -> tuple[list[WaitingRun], set[str]]:
        """Return the first runs of each limit and shard, and the limits from which ended runs were removed."""
        waiting: list[WaitingRun] = []
        shortened: set[str] = set()
        for shard, time in times.items():
            heads = self._run_in(
                shard, partial(queue.heads, limits=sorted(limit_keys), limit=count, created_by=time)
            )
            waiting += heads.waiting
            shortened |= heads.shortened
            if heads.gone:
                self._run_in(shard, partial(queue.forget, runs=heads.gone))
        return waiting, shortened

    def _states(self, held: Sequence[Permit]) -> dict[RunKey, queue.HolderState]:
        """Return the states of the runs with these permits, without those in unreachable shards."""
        states: dict[RunKey, queue.HolderState] = {}
        for shard, keys in self._by_shard(permit.key for permit in held).items():
            if shard in self._reachable:
                states |= self._run_in(shard, partial(queue.states, runs=keys))
        return states

    def _admit(self, runs: Sequence[RunKey]) -> None:
        for shard, keys in self._by_shard(runs).items():
            for group in groups(keys, lambda key: key):
                self._run_in(shard, partial(queue.admit, runs=group))

    def _by_shard(self, runs: Iterable[RunKey]) -> dict[Shard, list[RunKey]]:
        runs_by_shard: dict[Shard, list[RunKey]] = defaultdict(list)
        for key in runs:
            runs_by_shard[self._settings.shards.shard_of(key.partition)].append(key)
        return runs_by_shard

    def _run_in(self, shard: Shard, work: Callable[[Connection], T]) -> T:
        """Run `work` in a transaction of this shard, on a connection that this thread keeps."""
        with self._connections.use(shard) as conn, transaction(conn):
            return work(conn)

    def _run_at(self, partition: int, work: Callable[[Connection], T]) -> T:
        """Run `work` in the shard that has this partition.

        If the partition has moved and this node does not know it yet, the old shard refuses the writes.
        """
        return self._run_in(self._settings.shards.shard_of(partition), work)
