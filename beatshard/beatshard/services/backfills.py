"""Start the runs of backfills (`tocsin.store.backfills`), a few at a time.

One daemon thread per node makes the steps of all backfills in its partitions, on connections of its own, so that
firing never waits for it. Each step is a short transaction that checks the partition's epoch. The runs have triggers,
which the shard's loop fires like any other.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta
from uuid import UUID

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import PeriodicService
from tocsin.config.settings import Settings
from tocsin.ids import format_backfill_id
from tocsin.store.backfills import steps

log = logging.getLogger(__name__)
BUSY_INTERVAL = 0.25  # seconds between two rounds during a backfill


class Backfiller(PeriodicService):
    """Service that makes the steps of backfills."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("backfills")
        self._loops = loops
        self._shards = settings.shards
        self._retention = timedelta(days=settings.retention_days)

    def run_round(self) -> float | None:
        """Advance the backfills of each shard."""
        counts = [
            self.attempt(f"shard {loop.shard.name}", self.run_once, loop)
            for loop in self._loops
            if not loop.down and not loop.halted
        ]
        return BUSY_INTERVAL if any(counts) else None

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("backfills_wait shard=%s error=%s", item.removeprefix("shard "), reason)

    def _log_failure(self, item: str, error: Exception) -> None:
        log.error("backfills_failed shard=%s", item.removeprefix("shard "), exc_info=error)

    def run_once(self, loop: ShardLoop) -> int:
        """Make one step of every backfill in the partitions of this loop; return their number."""
        owned = loop.epochs
        backfills = steps.open_backfills(self._connections.to(loop.shard), list(owned)) if owned else []
        for partition, backfill_id in backfills:
            self.attempt(format_backfill_id(backfill_id), self._step, loop, owned, partition, backfill_id)
        return len(backfills)

    def _step(self, loop: ShardLoop, owned: dict[int, int], partition: int, backfill_id: UUID) -> None:
        steps.step(
            self._connections.to(loop.shard), owned, partition, backfill_id, self._retention, self._shards
        )
