"""Check service levels (`tocsin.store.service_levels`) for the partitions of this node.

One daemon thread per node with its own connections, so that it never delays firing. Each round asks every shard what
is due, which takes no lock; only those partitions are then locked with the node's epochs. While no job uses this
feature, a round costs some look-ups in empty indexes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta

from beatshard import metrics
from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.service_levels import checks
from tocsin.store.shards.faults import Fault, classify

log = logging.getLogger(__name__)
CHECKING = 5.0  # seconds for the checks of one shard in a round


class ServiceLevels(PeriodicService):
    """Service that finds breaches of service levels."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("alerts", KEY_LOOKUPS)
        self._loops = loops
        self._retention = timedelta(days=settings.retention_days)

    def run_round(self) -> None:
        """Check the service levels."""
        self.run_once()

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("levels_wait shard=%s error=%s", item.removeprefix("shard "), reason)

    def _log_failure(self, item: str, error: Exception) -> None:
        log.error("alerts_failed item=%s", item, exc_info=error)

    def run_once(self) -> int:
        """Check each shard once; return the number of new breaches."""
        reachable = [loop for loop in self._loops if not loop.down]
        return sum(self.attempt(f"shard {loop.shard.name}", self._check, loop) or 0 for loop in reachable)

    def _check(self, loop: ShardLoop) -> int:
        """Judge what is due, for CHECKING seconds at most: after a full hour it can be thousands of jobs."""
        owned = loop.epochs
        new_breaches = 0
        end = monotonic() + CHECKING
        while monotonic() < end and (due := checks.due(self._connections.to(loop.shard), list(owned))):
            epochs = {partition: owned[partition] for partition in due}
            try:
                new_breaches += self._judge(loop, epochs)
            except Exception as error:
                if classify(error) not in (None, Fault.MOVED):
                    raise
                # One job must not stop the checks of all others.
                for partition, epoch in epochs.items():
                    new_breaches += (
                        self.attempt(f"partition {partition}", self._judge, loop, {partition: epoch}) or 0
                    )
                break
        if new_breaches:
            log.warning("levels_breached shard=%s count=%d", loop.shard.name, new_breaches)
        return new_breaches

    def _judge(self, loop: ShardLoop, epochs: dict[int, int]) -> int:
        breached = checks.check(self._connections.to(loop.shard), epochs, self._retention).breached
        metrics.count_breaches(breached)
        return breached.total()
