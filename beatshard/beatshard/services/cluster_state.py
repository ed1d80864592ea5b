"""Read the cluster state for the metrics from the store, once for the whole cluster.

The node that owns a shard's first partition reads that shard; so exactly one node does, and a dead one is replaced.
It reads again after READ_INTERVAL seconds, or after twenty times the duration of the last read: a long backlog is
counted less often.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import nullcontext
from typing import Any

import psycopg

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.model.wait import WaitCode
from tocsin.store.cluster import state
from tocsin.store.cluster.state import ClusterState, ShardState
from tocsin.store.run_sql import stuck
from tocsin.store.runs import waiting
from tocsin.store.runs.wait_state import WaitState
from tocsin.store.shards import Shard, connect
from tocsin.store.shards.connections import session_settings

log = logging.getLogger(__name__)
READ_INTERVAL = 5.0  # seconds
_PAUSE_FACTOR = 20  # minimum pause as a multiple of the duration of the last read
_MAX_AGE = 60.0  # seconds after which a state is outdated and no longer reported


class StateReader(PeriodicService):
    """Service that reads the states; `shards` and `cluster` may be read by any thread."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("state")
        self._loops = loops
        self._settings = settings
        self._states: dict[str, tuple[float, ShardState]] = {}
        self._cluster: tuple[float, ClusterState] | None = None

    @property
    def shards(self) -> dict[str, ShardState]:
        """Return the latest state of each shard that this node reports."""
        reported = {loop.shard.name for loop in self._loops if loop.owns_first}
        return {
            name: state
            for name, (read_at, state) in self._states.copy().items()
            if name in reported and _is_current(read_at)
        }

    @property
    def cluster(self) -> ClusterState | None:
        """Return the cluster's state from the first shard; None when another node reports it."""
        if self._cluster is None or not self._loops[0].owns_first:
            return None
        read_at, cluster = self._cluster
        return cluster if _is_current(read_at) else None

    def run_round(self) -> float:
        """Read every shard that this node reports."""
        began = monotonic()
        pause = self.interval
        for loop in self._loops:
            if loop.owns_first and self.attempt(loop.shard.name, self._read, loop.shard) is not None:
                pause = READ_INTERVAL
        return max(pause, min((monotonic() - began) * _PAUSE_FACTOR, _MAX_AGE / 2))

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("state_not_read shard=%s error=%s", item, reason)

    def _read(self, shard: Shard) -> ShardState:
        served = self._served_queues()
        with connect(shard.url, session=state.SESSION) as conn:
            partitions = self._settings.shards.partitions_of(shard)
            shard_state = state.read_shard(conn, partitions, self._settings.days_ahead, served)
            shard_state.waiting = self._waiting_runs(shard, conn, partitions)
            self._states[shard.name] = (monotonic(), shard_state)
            if shard is self._loops[0].shard:
                self._cluster = (monotonic(), state.read_cluster(conn))
        return shard_state

    def _waiting_runs(
        self, own_shard: Shard, conn: psycopg.Connection[Any], partitions: Collection[int]
    ) -> Counter[tuple[str, str, WaitCode]]:
        """Count the waiting runs by team, tier and cause; none if a shard that knows their causes fails."""

        def run_in[T](shard: Shard, work: Callable[[psycopg.Connection[Any]], T]) -> T:
            if any(loop.down for loop in self._loops if loop.shard == shard):
                raise ShardUnavailableError(f"shard {shard.name} is unreachable")
            connection = (
                nullcontext(conn) if shard == own_shard else connect(shard.url, session=state.SESSION)
            )
            with connection as shard_conn, session_settings(shard_conn):
                return work(shard_conn)

        with session_settings(conn):
            runs = waiting.of_shard(conn, partitions)
        wait_state = WaitState(self._settings, run_in)
        try:
            return Counter((run.team, run.tier, wait_state.cause_of(run)) for run in runs)
        except psycopg.Error, ShardUnavailableError:
            return Counter()

    def _served_queues(self) -> stuck.ServedQueues:
        """Return the queues of the workers; None without the first shard, so that the others are still reported."""
        first = self._loops[0]
        if first.down:
            return None
        try:
            with connect(first.shard.url, session=state.SESSION) as conn:
                return stuck.served_queues(conn)
        except psycopg.Error, ShardUnavailableError:
            return None


def _is_current(read_at: float) -> bool:
    return monotonic() - read_at < _MAX_AGE
