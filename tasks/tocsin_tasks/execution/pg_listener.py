"""Notifications of PostgreSQL: hints that make a worker act earlier than it must.

None is needed, since notifications are lost while a connection is down, and poolers do not forward them: a cancel
request arrives with the next heartbeat as well, and a new workflow with the message of a node.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Mapping

import psycopg

from tocsin import clock
from tocsin.store.shards import Shard, async_connections

logger = logging.getLogger(__name__)
CANCEL_CHANNEL = "tocsin_cancel"
RELISTEN_SECONDS = 2.0
STARTS_PER_SECOND = 100  # above this rate, the batches of nodes and brokers cost less
WORKERS_PER_START = 2  # average number of workers that try to claim a new run


async def listen_forever(shard: Shard, handlers: Mapping[str, Callable[[str], None]]) -> None:
    """Pass the payloads of these channels to their handlers, until cancelled."""
    while True:
        try:
            conn = await async_connections.connect(shard.direct)
            async with conn:
                if conn.pooled and not shard.direct_url:
                    logger.warning(
                        "no_notifications shard=%s formerly=no_cancel_hints: a pooler does not forward them, so a "
                        "cancel waits for the next heartbeat; set TOCSIN_DIRECT_URL",
                        shard.name,
                    )
                    await conn.close()
                    await asyncio.Event().wait()  # until cancelled, because a loop that ends counts as failed
                for channel in handlers:
                    await conn.execute(f"LISTEN {channel}".encode())
                async for notice in conn.notifies():
                    handlers[notice.channel](notice.payload)
        except (psycopg.Error, OSError) as error:
            logger.debug("notifications_lost shard=%s error=%s formerly=cancel_hints_lost", shard.name, error)
        await asyncio.sleep(RELISTEN_SECONDS)


class Notification:
    """Notification in the place of a broker's message, which has nothing to acknowledge."""

    channel = None

    def __init__(self, queue: str) -> None:
        self.delivery_info = {"routing_key": queue}


class StartShare:
    """Share of the new workflows that a worker tries to claim without waiting for a message.

    Every worker receives every notification. If all of them tried, the cost of a start would grow with their number.
    """

    def __init__(self) -> None:
        self.workers = 1  # registered ones
        self._second = self._count = 0

    def accept(self) -> bool:
        """Return whether this worker should try the next one."""
        second = int(clock.monotonic())
        if second != self._second:
            self._second, self._count = second, 0
        if self._count >= STARTS_PER_SECOND or random.random() * self.workers >= WORKERS_PER_START:
            return False
        self._count += 1
        return True
