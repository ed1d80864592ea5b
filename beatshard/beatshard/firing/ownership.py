"""The partitions of one shard that this node fires: acquired, released and lost as the coordinator assigns them.

The set of partitions that a shard holds can change at run time (`ShardMap`). A partition that moves to another shard
cannot be acquired here; the other shard's loop acquires it when the move is complete.

Acquiring a partition raises its epoch, then publishes again what its previous owner had not confirmed; only then does
it fire. Releasing is the reverse: stop firing, wait for pending confirms, write the watermark, give the partition up
in Postgres and then to the coordinator. Losing a partition takes effect immediately.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from datetime import timedelta
from typing import Any

import psycopg

from beatshard import metrics
from beatshard.coordination.coordinator import Coordinator
from beatshard.publishing.database import DatabaseQueues
from beatshard.publishing.publish_queue import PublishQueue
from beatshard.publishing.publisher import Batch
from tocsin.clock import monotonic
from tocsin.store.shards import Shard, ShardMap, partition_locations
from tocsin.store.shards.connections import transaction
from tocsin.store.triggers import partitions

log = logging.getLogger(__name__)
_DRAIN = 5.0  # seconds
_PAGE = 1000  # runs published again in one batch
_ACQUIRE_RETRY = 0.25  # seconds before another try for partitions that could not be acquired
_WARN_INTERVAL = 30.0  # seconds
_INSTANT = timedelta(microseconds=1)


class Ownership:
    """Partitions with their epochs; only the shard's thread may change them."""

    def __init__(
        self,
        shard: Shard,
        shards: ShardMap,
        coordinator: Coordinator,
        out: PublishQueue,
        in_database: DatabaseQueues,
    ) -> None:
        self._shard = shard
        self._shards = shards
        self._coordinator = coordinator
        self._out = out
        self._in_database = in_database
        self._database_queues = frozenset[str]()  # as of the last call of `sync`
        self.owned: dict[int, int] = {}  # partition → epoch
        self._incomplete_since: float | None = None  # since when assigned partitions are missing here
        self._node_id = ""  # the identity under which the partitions were acquired
        self._retry_at = 0.0
        self._warn_at = 0.0

    @property
    def settled(self) -> bool:
        """Return whether all partitions that the coordinator assigns are owned here."""
        return self._coordinator.held() & self.range == self.owned.keys()

    @property
    def range(self) -> frozenset[int]:
        """Return the partitions that the shard has at present."""
        return self._shards.partitions_of(self._shard)

    def sync(self, conn: psycopg.Connection[Any]) -> bool:
        """Acquire and release partitions as the coordinator assigns them; True if any were acquired."""
        in_shard = self.range
        held = self._coordinator.held() & in_shard
        node_id = self._coordinator.node_id
        if node_id != self._node_id:  # the node lost its membership and joined again since the last call
            self.forget()
            self._node_id = node_id
        self.drop(self.owned.keys() - held)
        earlier_queues = self._database_queues
        self._database_queues = self._in_database.names
        if self._database_queues - earlier_queues:
            self._store_queued(conn, self.owned)
        surplus = self._coordinator.surplus() & in_shard
        if surplus:
            self.release(conn, surplus)
        missing = held - surplus - self.owned.keys()
        if not missing:
            self._incomplete_since = None
            return False
        since = self._incomplete_since = self._incomplete_since or monotonic()
        if self._out.full or monotonic() < self._retry_at:
            return False
        before = len(self.owned)
        self._acquire(conn, missing)
        if missing - self.owned.keys():
            # The publisher is full, or the partitions are moving: read from the shard where they are.
            self._retry_at = monotonic() + _ACQUIRE_RETRY
            partition_locations.learn(conn, self._shards, self._shard)
            self._warn(missing & self.range - self.owned.keys())
        else:
            metrics.TAKEOVER.observe(monotonic() - since)
        return len(self.owned) > before

    def _warn(self, missing: frozenset[int]) -> None:
        """Log partitions that stay refused for no reason known to this node."""
        if self._out.full or all(map(self._shards.moving, missing)) or monotonic() < self._warn_at:
            return
        self._warn_at = monotonic() + _WARN_INTERVAL
        log.warning(
            "partitions_refused shard=%s count=%d: they have moved to a database that is not in "
            "TOCSIN_DATABASE_URL, or their rows are missing (run tocsin db upgrade)",
            self._shard.name,
            len(missing),
        )

    def drop(self, lost: Collection[int]) -> None:
        """Stop firing these partitions immediately; another node may own them already."""
        for partition in lost:
            self.owned.pop(partition, None)

    def forget(self) -> None:
        """Drop all partitions; those still assigned are acquired again with a new epoch."""
        self.owned.clear()
        self._retry_at = 0.0

    def _acquire(self, conn: psycopg.Connection[Any], missing: Collection[int]) -> None:
        # Identifies this node in pg_stat_activity and to auditing triggers.
        conn.execute("SELECT set_config('application_name', %s, false)", (f"tocsin beat {self._node_id}",))
        acquired = partitions.acquire(conn, sorted(missing), self._node_id, self._in_database.report)
        epochs = {partition.partition: partition.epoch for partition in acquired}
        republished = 0
        if self._in_database.has_all or self._database_queues:
            self._store_queued(conn, epochs)
        for partition in () if self._in_database.has_all else partitions.behind(conn, list(epochs)):
            if self._out.full:
                del epochs[partition]  # acquired later, when the publisher has room
            else:
                republished += self._republish(conn, partition, epochs[partition])
        self.owned.update(epochs)
        if not epochs:
            return
        log.info(
            "partitions_taken shard=%s count=%d republished=%d", self._shard.name, len(epochs), republished
        )

    def _store_queued(self, conn: psycopg.Connection[Any], of_partitions: Collection[int]) -> None:
        """Store the messages of queued runs, which may be in a broker that their workers no longer read."""
        for partition in partitions.behind(conn, list(of_partitions), with_confirmed=True):
            after = None
            while True:
                page = partitions.unpublished(conn, partition, after, limit=_PAGE, with_confirmed=True)
                with transaction(conn):
                    self._in_database.store(conn, page.runs)
                if (after := page.after) is None:
                    break

    def _republish(self, conn: psycopg.Connection[Any], partition: int, epoch: int) -> int:
        count = 0
        after = None
        while True:
            page = partitions.unpublished(conn, partition, after, limit=_PAGE)
            if page.runs and page.fired_at is not None:
                # Runs of one transaction share `fired_at`, and the next page may hold more of them.
                mark = page.fired_at if page.after is None else page.fired_at - _INSTANT
                self._out.send(Batch(runs=page.runs, marks={partition: (epoch, mark)}))
            count += len(page.runs)
            after = page.after
            if after is None:
                return count

    def release(self, conn: psycopg.Connection[Any], surplus: Collection[int]) -> None:
        """Release these partitions after their pending messages are confirmed."""
        epochs = {partition: self.owned[partition] for partition in surplus if partition in self.owned}
        if epochs:
            self._out.drain(conn, self.owned, _DRAIN)
            partitions.give_up(conn, epochs)
        self.drop(surplus)
        self._coordinator.release(surplus)
        log.info("partitions_left shard=%s count=%d", self._shard.name, len(surplus))

    def release_all(self, conn: psycopg.Connection[Any]) -> None:
        """Release all partitions when the node stops."""
        self.release(conn, list(self.owned))
