"""Search for stuck runs. It reads every run that waits, which takes too long for the firing thread."""

from __future__ import annotations

from collections.abc import Sequence

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.config.settings import Settings
from tocsin.store.attempts import reaping
from tocsin.store.run_sql import stuck
from tocsin.store.shards.connections import CUSTOM_PLANS
from tocsin.store.workflows import lost_requests


class Sweeper(PeriodicService):
    """Service that makes stuck runs due, publishes unclaimed runs again, and notifies blocked ones."""

    interval = 30.0

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("sweeper", KEY_LOOKUPS | CUSTOM_PLANS)
        self._loops = loops
        self._settings = settings
        self._searches = {loop.shard.name: lost_requests.Search() for loop in loops}

    def run_round(self) -> float | None:
        """Sweep each shard; continue soon if a broker may have lost a whole queue, or no partition is owned yet."""
        loops = [loop for loop in self._loops if loop.owned and not loop.down]
        has_more = [self.attempt(f"shard {loop.shard.name}", self._sweep, loop) for loop in loops]
        return self._settings.reap_interval if any(has_more) or not loops else None

    def _sweep(self, loop: ShardLoop) -> bool:
        conn = self._connections.to(loop.shard)
        owned = loop.epochs
        keys = reaping.unclaimed(conn, owned, older_than=self._settings.republish_after)
        served = self._served_queues() if keys else None
        if served is not None:
            self.attempt(f"workers of shard {loop.shard.name}", reaping.report_unserved, conn, keys, served)
        loop.republish(keys, older_than=self._settings.republish_after, served=served)
        if reaping.release_stuck(conn, owned):
            loop.wake()
        self.attempt(f"workflows of shard {loop.shard.name}", stuck.notify, conn, owned)
        self.attempt(f"requests of shard {loop.shard.name}", self._wake_lost, loop)
        return len(keys) >= reaping.PAGE

    def _wake_lost(self, loop: ShardLoop) -> None:
        if self._searches[loop.shard.name].advance(self._connections.to(loop.shard), loop.epochs):
            loop.wake()

    def _served_queues(self) -> Sequence[str] | None:
        from tocsin.store.workflows import waits  # needs SQLAlchemy, which other nodes do without

        return waits.served_queues(self._settings.shards)
