"""Runs of one shard, as the loops of a worker read and write them: one store for each loop.

Partitions can move to another shard. A write to such a partition is refused, or matches no rows when they are already
deleted. A store reports the first as PartitionMovedError and the second as a set of partitions; its loop then calls
`refresh_locations` and passes its messages or results to the shard that has the partitions now. Those of
partitions that are still being moved wait, and the shard is read again every REFRESH_SECONDS. Nothing is acked,
dropped or counted as lost meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta

import psycopg

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.store.attempts import forwarding, large_tasks, leases, overflow
from tocsin.store.attempts import results as attempt_results
from tocsin.store.attempts.overflow import Line, Message, Taken
from tocsin.store.attempts.records import Claimed, Lease, Result
from tocsin.store.shards import Shard, ShardMap, partition_locations
from tocsin.store.shards.async_connections import Connection
from tocsin.store.shards.faults import Fault, classify
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.store.workflows.workflow_tasks import extra_seconds

logger = logging.getLogger(__name__)
REFRESH_SECONDS = 0.2


class RunStore:
    """Statements on the runs of one shard. All raise ShardUnavailableError when they should be tried again later."""

    def __init__(self, shard: Shard, shards: ShardMap) -> None:
        self.shard = shard
        self._shards = shards
        self._connection = ShardConnection(shard.dsn, shard.name)
        self._large = ShardConnection(shard.dsn, shard.name)  # claims must not wait for it
        self._read_at = float("-inf")

    async def with_whole_task(self, claimed: Claimed) -> Claimed:
        """Return a claim with the task in place of its outline."""
        return await self._large.run(
            lambda conn: large_tasks.with_whole_task(conn, claimed), large_tasks.EXTRA_SECONDS
        )

    async def claim(
        self,
        requested: Sequence[Lease],
        *,
        owner: str,
        lease: timedelta,
        routes: Sequence[str],
        notified: Sequence[RunKey],
        available: float,
        of_workflows: bool = False,
    ) -> tuple[dict[RunKey, Claimed], set[int]]:
        """Claim these attempts; return those claimed, and the partitions of the others that have moved."""

        async def statement(conn: Connection) -> tuple[dict[RunKey, Claimed], set[int]]:
            claimed = await leases.claim(
                conn,
                requested,
                owner=owner,
                lease=lease,
                routes=routes,
                notified=notified,
                available=available,
                of_workflows=of_workflows,
            )
            return claimed, await _moved(conn, requested, claimed)

        return await self._run(statement)

    async def current_messages(self, attempts: dict[RunKey, int]) -> dict[RunKey, Message]:
        """Return the messages that take the place of those for these unclaimed attempts."""
        return await self._run(lambda conn: forwarding.current_messages(conn, attempts))

    async def add_overflow(self, messages: Sequence[Message]) -> None:
        """Store messages whose runs must wait."""
        await self._run(lambda conn: overflow.add(conn, messages))

    async def overflow_lines(self, queues: Collection[str]) -> dict[Line, datetime]:
        """Return the lines of these queues that have stored messages, with the time of the first one."""
        return await self._run(lambda conn: overflow.lines(conn, queues))

    async def take_overflow(self, counts: Mapping[Line, int], since: Mapping[Line, datetime]) -> list[Taken]:
        """Take up to this many stored messages of each line, from these times on."""
        return await self._run(lambda conn: overflow.take(conn, counts, since))

    async def delete_overflow(self, taken: Sequence[Taken]) -> None:
        """Delete taken messages."""
        await self._run(lambda conn: overflow.delete(conn, taken))

    async def start_poison_run(self, lease: Lease) -> bool:
        """Store that a suspected poison run starts now; return False when it must not start."""
        return await self._run(lambda conn: leases.start_poison_run(conn, lease))

    async def renew(self, held: Sequence[Lease], *, lease: timedelta) -> tuple[dict[RunKey, bool], set[int]]:
        """Renew these leases.

        Returns for those still held whether a cancel was requested, and the partitions of the others that have moved.
        """

        async def statement(conn: Connection) -> tuple[dict[RunKey, bool], set[int]]:
            alive = await leases.heartbeat(conn, held, lease=lease)
            return alive, await _moved(conn, held, alive)

        return await self._run(statement)

    async def finish(self, results: Sequence[Result]) -> tuple[dict[RunKey, RunStatus], set[int]]:
        """End these attempts; return the status of each stored run, and the moved partitions of the others."""

        async def statement(conn: Connection) -> tuple[dict[RunKey, RunStatus], set[int]]:
            stored = await attempt_results.finish(conn, results)
            return stored, await _moved(conn, [result.lease for result in results], stored)

        return await self._run(statement, extra_seconds(result.workflow_task for result in results))

    async def _run[T](self, statement: Callable[[Connection], Awaitable[T]], extra_seconds: float = 0.0) -> T:
        try:
            return await self._connection.run(statement, extra_seconds)
        except psycopg.Error as error:
            if classify(error) is Fault.MOVED:
                raise PartitionMovedError(str(error)) from error
            raise

    def has(self, partition: int) -> bool:
        """Return whether the partition belongs to this shard, moving or not."""
        return self._shards.shard_of(partition) == self.shard

    def is_moving(self, partition: int) -> bool:
        """Return whether the partition is being moved, so that no write to it can succeed."""
        return self._shards.moving(partition)

    def partitions(self) -> frozenset[int]:
        """Return the partitions of this shard, as last read."""
        return self._shards.partitions_of(self.shard)

    async def refresh_locations(self) -> None:
        """Read from the shard where its partitions are; when it does not respond, the known locations stay valid."""
        self._read_at = clock.monotonic()
        try:
            await self._connection.run(
                lambda conn: partition_locations.learn_async(conn, self._shards, self.shard)
            )
        except ShardUnavailableError:
            return
        except psycopg.Error as error:
            logger.error(
                "partitions_unknown shard=%s error=%s: the partition locations cannot be read",
                self.shard.name,
                str(error).strip(),
            )

    async def refresh_if_moving(self, partitions: Iterable[int]) -> bool:
        """Read again, at most every REFRESH_SECONDS, while one of these is moving; return whether it was read."""
        if clock.monotonic() - self._read_at < REFRESH_SECONDS or not self._shards.any_moving(partitions):
            return False
        await self.refresh_locations()
        return True

    @property
    def is_failing(self) -> bool:
        """Return whether the last statement failed to reach the shard."""
        return self._connection.failing

    async def pause(self) -> None:
        """Wait before the next attempt, longer after each consecutive failure."""
        await self._connection.pause()

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()
        await self._large.close()


async def _moved(conn: Connection, requested: Sequence[Lease], written: Iterable[RunKey]) -> set[int]:
    """Return the partitions of the runs that were not written, as far as they are in another shard now."""
    keys = set(written)
    return await partition_locations.away_async(
        conn, (lease.key.partition for lease in requested if lease.key not in keys)
    )
