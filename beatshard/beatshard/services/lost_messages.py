"""Publish a run again whose message Redis has given to a worker that then died.

A worker records a message only after Redis has removed it from its queue, so no visibility timeout returns one that
is lost in between. The sign of such a loss is a run that stays queued while its queue is empty.

Weakness: while a queue is never empty, its lost messages wait for the `sweeper`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from kombu.exceptions import OperationalError
from msgspec.structs import replace

from beatshard.firing.shard_loop import ShardLoop
from beatshard.publishing.encoding import queue_of
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.config import topology
from tocsin.config.settings import Settings
from tocsin.store.attempts import reaping
from tocsin.store.shards.connections import CUSTOM_PLANS
from tocsin.store.triggers.partitions import QueuedRun


class LostMessages(PeriodicService):
    """Service that finds lost messages within a lease, like the runs that the worker had claimed."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("lost-messages", KEY_LOOKUPS | CUSTOM_PLANS)
        self._loops = loops
        self._settings = settings
        self._age = settings.run_lease / 2
        self.interval = max(1.0, settings.run_lease / 6)

    def run_round(self) -> None:
        """Look for lost messages of each shard."""
        for loop in [loop for loop in self._loops if loop.owned and not loop.down]:
            self.attempt(f"shard {loop.shard.name}", self._republish, loop)

    def _republish(self, loop: ShardLoop) -> None:
        conn = self._connections.to(loop.shard)
        # Older runs are left out, because those of a long queue would hide all others.
        runs = reaping.recently_queued(conn, loop.epochs, older_than=self._age, younger_than=4 * self._age)
        if runs and (lost := self._without_message(runs)):
            loop.republish([run.key for run in lost], older_than=self._age)

    def _without_message(self, runs: Sequence[QueuedRun]) -> list[QueuedRun]:
        """Return the runs whose queues are empty; none in an outage of the broker, which the publisher reports."""
        settings = self._settings
        with topology.connection(settings, settings.broker_urls[0]) as connection:
            depth = cache(lambda queue: topology.depth(connection, queue))

            def has_messages(run: QueuedRun) -> bool:
                forms = run, replace(run, quiet=True)
                return any(depth(queue_of(form, settings.queue_spread)) for form in forms)

            try:
                connection.connect()
                return [run for run in runs if not has_messages(run)]
            except (OperationalError, *connection.connection_errors):
                return []
