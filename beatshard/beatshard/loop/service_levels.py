"""Check service levels (`tocsin.store.levels`) for the partitions of this node.

One daemon thread per node with its own connections, so that it never delays firing. Each round asks every shard what
is due, which takes no lock; only those partitions are then locked with the node's epochs. While no job uses this
feature, a round costs some look-ups in empty indexes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

import psycopg

from beatshard import metrics
from beatshard.loop.periodic_service import KEY_LOOKUPS, PeriodicService
from beatshard.loop.shard_loop import ShardLoop
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.levels import checks

log = logging.getLogger(__name__)
CHECKING = 5.0  # seconds for the checks of one shard in a round


class ServiceLevels(PeriodicService):
    """Service that finds breaches of service levels."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("alerts", KEY_LOOKUPS)
        self._loops = loops

    def run_round(self) -> None:
        """Check the service levels."""
        self.run_once()

    def _log_failure(self, shard_name: str, error: Exception) -> None:
        log.error("alerts_failed", exc_info=error)

    def run_once(self) -> int:
        """Check each shard once; return the number of new breaches."""
        new_breaches = 0
        for loop in self._loops:
            if loop.down:
                continue
            with self._contain_failure(loop.shard.name):
                try:
                    new_breaches += self._check(loop)
                except psycopg.Error as error:  # the shard is unreachable or a partition is moving
                    log.info("levels_wait shard=%s error=%s", loop.shard.name, " ".join(str(error).split()))
        return new_breaches

    def _check(self, loop: ShardLoop) -> int:
        """Judge what is due, for CHECKING seconds at most: after a full hour it can be thousands of jobs."""
        owned, new_breaches = loop.epochs, 0
        end = monotonic() + CHECKING
        with self._connections.use(loop.shard) as conn:
            while monotonic() < end:
                due = {partition: owned[partition] for partition in checks.due(conn, list(owned))}
                if not due:
                    break
                breached = checks.check(conn, due).breached
                metrics.count_breaches(breached)
                new_breaches += sum(breached.values())
        if new_breaches:
            log.warning("levels_breached shard=%s count=%d", loop.shard.name, new_breaches)
        return new_breaches
