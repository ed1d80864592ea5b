"""Report the end of a child with an ID of the team to its parent's shard (`tocsin.store.workflows.links`).

A node serves the workflows of its own partitions. A round starts on a notification, otherwise every few seconds.
"""

from __future__ import annotations

from collections.abc import Sequence

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import MIN_INTERVAL, PeriodicService
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import transaction
from tocsin.store.workflows import link_wakeups
from tocsin.store.workflows.link_wakeups import DueLink


class LinkRelay(PeriodicService):
    """Service that wakes the links of workflows that have ended."""

    interval = 5.0

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("links")
        self._loops = loops
        self._shards = settings.shards

    def run_round(self) -> float | None:
        """Wake the links that are due."""
        woken = 0
        for loop in [loop for loop in self._loops if not loop.down]:
            for item in self.attempt(f"shard {loop.shard.name}", self._due, loop) or ():
                target = self._shards.shard_of(item.link.partition)
                woken += bool(
                    self.attempt(f"parents in shard {target.name}", self._wake, loop.shard, target, item)
                )
        return MIN_INTERVAL if woken else None

    def _due(self, loop: ShardLoop) -> list[DueLink]:
        with self._connections.use(loop.shard) as conn, transaction(conn):
            return link_wakeups.due(conn, [*filter(loop.owns, range(PARTITIONS))])

    def _wake(self, source: Shard, target: Shard, item: DueLink) -> bool:
        for shard, step in ((target, link_wakeups.wake), (source, link_wakeups.mark_woken)):
            with self._connections.use(shard) as conn, transaction(conn):
                step(conn, item)
        return True
