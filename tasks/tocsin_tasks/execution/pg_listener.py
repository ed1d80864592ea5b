"""Notifications of PostgreSQL: hints that make a worker act earlier than it must.

None is needed, since notifications are lost while a connection is down, and poolers do not forward them: a cancel
request arrives with the next heartbeat as well, and a new workflow with the message of a node.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial

from tocsin import clock
from tocsin.store.shards import Shard
from tocsin.store.shards.listener import Listener

logger = logging.getLogger(__name__)
CANCEL_CHANNEL = "tocsin_cancel"
STARTS_PER_SECOND = 500  # notifications; above this rate, the batches of nodes and brokers cost less
WORKERS_PER_START = 2  # average number of workers that try to claim a new run


async def listen_forever(shard: Shard, groups: Sequence[Mapping[str, Callable[[str], None]]]) -> None:
    """Pass the payloads of each group's channels to its handlers, until cancelled."""

    def notify(channel: str, payload: str) -> None:
        for handlers in groups:
            if channel in handlers:
                handlers[channel](payload)

    await Listener(
        shard, {channel: partial(notify, channel) for handlers in groups for channel in handlers}
    ).run()
    logger.warning(
        "no_notifications shard=%s formerly=no_cancel_hints: a pooler does not forward them, so a "
        "cancel waits for the next heartbeat; set TOCSIN_DIRECT_URL",
        shard.name,
    )
    await asyncio.Event().wait()  # until cancelled, because a loop that ends counts as failed


class Notification:
    """Notification in the place of a broker's message, which has nothing to acknowledge."""

    channel = None

    def __init__(self, queue: str) -> None:
        self.delivery_info = {"routing_key": queue}

    @staticmethod
    @cache
    def of(queue: str) -> Notification:
        """Return the shared notification of a queue."""
        return Notification(queue)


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
            self._second = second
            self._count = 0
        if self._count >= STARTS_PER_SECOND or random.random() * self.workers >= WORKERS_PER_START:
            return False
        self._count += 1
        return True
