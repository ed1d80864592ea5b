"""Check service levels (`tocsin.store.levels`) and send notifications, for the partitions of this node.

One daemon thread per node with its own connections, so that neither delays firing. Each round asks every shard what
is due, which takes no lock; only those partitions are then locked with the node's epochs. While no job uses these
features, a round costs some look-ups in empty indexes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

import psycopg

from beatshard import metrics
from beatshard.loop.notifier import Notifier
from beatshard.loop.periodic_service import SESSION, PeriodicService
from beatshard.loop.shard_loop import ShardLoop
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.levels import checks

log = logging.getLogger(__name__)
CHECKING = 5.0  # seconds for the checks of one shard in a round
_SESSION = {
    **SESSION,
    # Rows are looked up by their keys. The planner would estimate new days, which have no statistics, as empty.
    **dict.fromkeys(("enable_hashjoin", "enable_mergejoin", "enable_bitmapscan"), "off"),
}


class ServiceLevels(PeriodicService):
    """Service that finds breaches of service levels and sends notifications."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("alerts", _SESSION)
        self._loops = loops
        self.notifier = Notifier(loops, settings, self._connections.to)

    def run_round(self) -> None:
        """Check the service levels, then send the notifications that are due."""
        self.run_once()
        self._notify()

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

    def _notify(self) -> None:
        try:
            if started := self.notifier.run_once():
                log.info("notices_sent count=%d", started)
        except psycopg.Error as error:
            log.info("notices_wait error=%s", " ".join(str(error).split()))
            self.close()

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
