"""Grant permits to runs that wait for a concurrency limit shared by several jobs (`tocsin.store.concurrency`).

One daemon thread per node serves the namespaces whose permits are stored in a partition of this node, so no shard's
firing waits for another shard. Each round reads the waiting runs of all shards, by tier and oldest request
first, and the states of the runs with permits; writes the new permits; and then gives their runs a trigger. A node
that dies in between leaves permits whose runs still wait: the next round, on any node, releases them. Last, unbegun
runs that keep a higher tier waiting go back into the queue, and the next round passes on their permits.
A run whose queue has no worker ranks behind all tiers, so that it keeps no limit from runs that can begin.

A round starts on a notification, otherwise every second, and sooner while runs are waiting.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial
from math import inf

from psycopg import Connection

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.model.policy import UNSERVED, WaitingRun, effective_rank
from tocsin.runtime import crash_points
from tocsin.store.concurrency import permits, queue
from tocsin.store.concurrency.holders import Holders
from tocsin.store.run_sql import stuck
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import transaction
from tocsin.store.shards.day_ranges import groups

log = logging.getLogger(__name__)
BUSY_INTERVAL = 0.25  # seconds between two rounds while runs wait
SERVED_INTERVAL = 1.0  # seconds between two reads of the queues that have a worker
RESTORE_INTERVAL = 60.0  # seconds between two checks of the runs that rank behind all tiers
MAX_WAITING_RUNS = 200  # waiting runs read per limit and shard in one round
MAX_GRANTED_RUNS = 1000  # the same for a limit with more free permits than that


class PermitGranter(PeriodicService):
    """Service that grants permits. It is woken when a run has begun to wait for a limit, or one has ended."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("permits")
        self._loops = loops
        self._settings = settings
        self._reachable: list[Shard] = []  # in this round; runs of other shards wait and keep their permits
        self._served: frozenset[str] = frozenset()
        self._served_at = -inf
        self._ranked_for: dict[str, tuple[frozenset[str], float]] = {}  # served queues and period, by team

    def run_round(self) -> float | None:
        """Grant the permits that are free."""
        keys_by_namespace = self._limit_keys()
        has_more_work = [
            self.attempt(f"team {namespace}", self._grant, namespace, limit_keys)
            for namespace, limit_keys in keys_by_namespace.items()
        ]
        if any(has_more_work):
            return 0.0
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

    def _grant(self, namespace: str, limit_keys: set[str]) -> bool:
        """Grant the free permits of a team; return whether another round may grant more."""
        served = self._served_queues()
        if self._restore_ranks(namespace, limit_keys, served):
            return True
        home_partition = permits.home_of(namespace)
        held = self._run_at(home_partition, lambda conn: permits.held(conn, namespace))
        holders = Holders(held, self._read(queue.states, [permit.key for permit in held]), served)
        starts = holders.changed_starts(self._read(queue.starts, holders.rated_runs(), by_day=True))
        waiting = self._next_runs(limit_keys, holders)
        if self._correct_ranks(waiting, served):
            return True
        waiting.sort(key=lambda run: (run.requested_at, run.key.scheduled_at, run.key.job_id))
        candidates = holders.candidates(waiting)
        quota = self._settings.policy.quota_of(namespace)
        limits = quota.runs_at_once, quota.runs_per_minute

        def grant(conn: Connection) -> list[RunKey]:
            if starts:
                permits.note_starts(conn, namespace, starts)
            return permits.grant_next(conn, namespace, holders.ended, candidates, *limits)

        granted = set(self._run_at(home_partition, grant))
        if granted:
            crash_points.point("after-permit-before-admission")
        tickets = holders.unreleased | {run.key: run.ticket for run in candidates if run.key in granted}
        for shard, keys in self._groups(list(tickets), by_day=True):
            self._run_in(shard, partial(queue.admit, runs=keys, tickets=tickets))
        refused = [run for run in candidates if run.key not in granted and not run.has_permit]
        if self._displace(namespace, holders, refused) or self._pass_stalled(namespace, holders, refused):
            return True
        return len(granted) >= MAX_WAITING_RUNS and not refused

    def _pass_stalled(self, namespace: str, holders: Holders, refused: Sequence[WaitingRun]) -> bool:
        """Send runs to the end of the queue that use up the team's rate without beginning; return whether any did.

        Otherwise one pool without a worker would stop the whole team.
        """
        rate = self._settings.policy.quota_of(namespace).runs_per_minute
        limit_key = f"{namespace}/"
        if rate is None or not (stalled := holders.stalled(refused, limit_key)):
            return False
        if self._run_at(permits.home_of(namespace), lambda conn: permits.recent_runs(conn, namespace)) < rate:
            return False
        return self._withdraw(dict.fromkeys(stalled, limit_key), to_end=True)

    def _served_queues(self) -> frozenset[str]:
        """Return the queues that have a worker; none if they are unknown."""
        first_shard = self._settings.shards.shards[0]
        if clock.monotonic() - self._served_at >= SERVED_INTERVAL and first_shard in self._reachable:
            names = self.attempt(f"shard {first_shard.name}", self._run_in, first_shard, stuck.served_queues)
            self._served = frozenset(names or ())
            self._served_at = clock.monotonic()
        return self._served

    def _restore_ranks(self, namespace: str, limit_keys: set[str], served: frozenset[str]) -> bool:
        """Put runs back into their tiers once their queue has a worker again; return whether there were any."""
        # Also periodically, because a correction or an edit skips the rows that are locked.
        occasion = served, clock.monotonic() // RESTORE_INTERVAL
        if occasion != self._ranked_for.get(namespace) and self._rerank(limit_keys, served, UNSERVED):
            return True
        self._ranked_for[namespace] = occasion
        return False

    def _correct_ranks(self, waiting: Sequence[WaitingRun], served: frozenset[str]) -> bool:
        """Rank the queues anew in which one of these runs has the wrong rank; return whether any rank has changed."""
        misplaced = [run for run in waiting if run.rank != effective_rank(run.rank, run.queue, served)]
        return bool(misplaced) and self._rerank(
            {run.limit_key for run in misplaced}, served, min(run.rank for run in misplaced)
        )

    def _rerank(self, limit_keys: set[str], served: frozenset[str], first: int) -> bool:
        rerank = partial(queue.rerank, limits=limit_keys, served=served, first=first)
        return sum(self._run_in(shard, rerank) for shard in self._reachable) > 0

    def _displace(self, namespace: str, holders: Holders, refused: Sequence[WaitingRun]) -> bool:
        """Send the unbegun runs back into the queue that keep higher tiers waiting; return whether there were any."""
        quota = self._settings.policy.quota_of(namespace)
        limits = quota.runs_at_once, quota.runs_per_minute
        if not (ranks := holders.below(refused, across_limits=limits != (None, None))):
            return False
        run_limits = self._read(queue.limits_of, [permit.key for permit in ranks])
        unbegun = {
            permit: WaitingRun(
                key=permit.key,
                limit_key=permit.limit_key,
                most=run_limits[permit.key][0],
                per_minute=run_limits[permit.key][1],
                requested_at=permit.granted_at,
                rank=rank,
            )
            for permit, rank in ranks.items()
            if permit.key in run_limits
        }
        displaced = self._run_at(
            permits.home_of(namespace),
            lambda conn: permits.displaced(conn, namespace, unbegun, refused, *limits),
        )
        return self._withdraw({run.key: run.limit_key for run in displaced}, to_end=False)

    def _withdraw(self, limit_keys: dict[RunKey, str], *, to_end: bool) -> bool:
        counts = [
            self._run_in(shard, partial(queue.withdraw, runs=keys, limits=limit_keys, to_end=to_end))
            for shard, keys in self._groups(limit_keys, by_day=True)
        ]
        return any(counts)

    def _next_runs(self, limit_keys: set[str], holders: Holders) -> list[WaitingRun]:
        """Return the waiting runs that may get a permit.

        The first run of a limit shows how many are free, so the queue behind a full limit is not read.
        """
        # Shards are read one after the other. A run that is created meanwhile could overtake one in an earlier shard.
        has_several = len(self._reachable) > 1
        times = {shard: self._run_in(shard, queue.now) if has_several else None for shard in self._reachable}
        first_runs, had_ended_run = self._heads(times, limit_keys, 1)
        free: Counter[str] = Counter()
        with_room = set()
        for run in first_runs:
            if run.most is not None:
                free[run.limit_key] = max(free[run.limit_key], run.most - holders.count_before(run))
            if holders.retries or run.most is None or free[run.limit_key] > 1:
                with_room.add(run.limit_key)
        # A run that has ended hides the next one of its shard.
        longer = with_room | had_ended_run
        keys_by_count: dict[int, set[str]] = defaultdict(set)
        for limit_key in longer:
            keys_by_count[min(max(free[limit_key], MAX_WAITING_RUNS), MAX_GRANTED_RUNS)].add(limit_key)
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

    def _read[T](
        self, read: Callable[..., dict[RunKey, T]], runs: Sequence[RunKey], *, by_day: bool = False
    ) -> dict[RunKey, T]:
        """Return what a function reads about these runs, without those in unreachable shards."""
        values: dict[RunKey, T] = {}
        for shard, keys in self._groups(runs, by_day=by_day):
            if shard in self._reachable:
                values |= self._run_in(shard, partial(read, runs=keys))
        return values

    def _groups(self, runs: Iterable[RunKey], *, by_day: bool) -> Iterator[tuple[Shard, Sequence[RunKey]]]:
        """Yield the runs of each shard; `by_day` in groups for statements that read their days."""
        runs_by_shard: dict[Shard, list[RunKey]] = defaultdict(list)
        for key in runs:
            runs_by_shard[self._settings.shards.shard_of(key.partition)].append(key)
        for shard, keys in runs_by_shard.items():
            for group in groups(keys, lambda key: key) if by_day else [keys]:
                yield shard, group

    def _run_in[T](self, shard: Shard, work: Callable[[Connection], T]) -> T:
        """Run `work` in a transaction of this shard, on a connection that this thread keeps."""
        with self._connections.use(shard) as conn, transaction(conn):
            return work(conn)

    def _run_at[T](self, partition: int, work: Callable[[Connection], T]) -> T:
        """Run `work` in the shard that has this partition.

        If the partition has moved and this node does not know it yet, the old shard refuses the writes.
        """
        return self._run_in(self._settings.shards.shard_of(partition), work)
