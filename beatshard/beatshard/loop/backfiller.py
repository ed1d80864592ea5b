"""Start the runs of backfills (`tocsin.store.backfills`), a few at a time.

One daemon thread per node makes the steps of all backfills in its partitions, on connections of its own, so that
firing never waits for it. Each step is a short transaction that checks the partition's epoch. The runs have triggers,
which the shard's loop fires like any other. The thread also starts runs whose upstream jobs have ended
(`tocsin.store.upstreams`).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

import psycopg

from beatshard.loop.periodic_service import PeriodicService
from beatshard.loop.shard_loop import ShardLoop
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin.store.backfills import steps
from tocsin.store.shards import Shard
from tocsin.store.triggers.sql import HAS_WAITS

if TYPE_CHECKING:
    from tocsin.model.upstream import UpstreamState
    from tocsin.store.upstreams import Wait

log = logging.getLogger(__name__)
BUSY_INTERVAL = 0.25  # seconds between two rounds during a backfill


class Backfiller(PeriodicService):
    """Service that makes the steps of backfills."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("backfills")
        self._loops = loops
        self._shards = settings.shards
        self._retention = timedelta(days=settings.retention_days)
        self._last_waits: dict[Shard, Wait | None] = {}  # where the next round continues if one is not enough

    def run_round(self) -> float | None:
        """Advance the dependencies and backfills of each shard."""
        backfills = 0
        for loop in self._loops:
            if loop.down or loop.halted:
                continue
            with self._contain_failure(loop.shard.name):
                try:
                    self.settle_waits(loop)
                    backfills += self.run_once(loop)
                except psycopg.Error as error:  # the shard is unreachable or a partition is moving
                    log.info(
                        "backfills_wait shard=%s error=%s", loop.shard.name, " ".join(str(error).split())
                    )
        return BUSY_INTERVAL if backfills else None

    def _log_failure(self, shard_name: str, error: Exception) -> None:
        log.error("backfills_failed shard=%s", shard_name, exc_info=error)

    def settle_waits(self, loop: ShardLoop) -> int:
        """Start the runs whose upstream jobs have ended; return their number, with those that waited too long."""
        owned, changed = loop.epochs, 0
        if not owned:
            return 0
        with self._connections.use(loop.shard) as conn:
            if conn.execute(HAS_WAITS, (list(owned),)).fetchone() == (False,):
                return 0
            # Imported here, because it needs SQLAlchemy, which other nodes do without.
            from tocsin.store import upstreams

            waits = upstreams.open_waits(conn, list(owned), self._last_waits.get(loop.shard))
            # Otherwise the oldest runs, which may wait for days, would keep all others from being examined.
            self._last_waits[loop.shard] = waits[-1] if len(waits) == upstreams.MOST else None
            known: dict[upstreams.Period, UpstreamState] = {}
            for wait in waits:
                if self._stopping.is_set():
                    break
                try:
                    states = upstreams.states_of(self._shards, wait, known)
                except (
                    TocsinError
                ) as error:  # the shard of an upstream job is unreachable: retried next round
                    log.info("upstreams_wait shard=%s error=%s", loop.shard.name, error)
                    continue
                changed += upstreams.settle(conn, owned[wait.partition], wait, states).changed
        return changed

    def run_once(self, loop: ShardLoop) -> int:
        """Make one step of every backfill in the partitions of this loop; return their number."""
        owned = loop.epochs
        if not owned:
            return 0
        with self._connections.use(loop.shard) as conn:
            backfills = steps.open_backfills(conn, list(owned))
            for partition, backfill_id in backfills:
                if self._stopping.is_set():
                    break
                steps.step(conn, owned, partition, backfill_id, self._retention, self._shards)
        return len(backfills)
