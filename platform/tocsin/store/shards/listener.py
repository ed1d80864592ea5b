"""Listen for notifications of one shard on an event loop. They are lost while the connection is down."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping

import psycopg

from tocsin.store.shards import Shard, async_connections
from tocsin.store.shards.connections import PooledError

logger = logging.getLogger(__name__)
RELISTEN_SECONDS = 2.0
RENEW_SECONDS = 8  # between two LISTEN statements, whose responses show that the connection still works


class Listener:
    """Listener that passes the payloads of channels to their handlers."""

    def __init__(
        self, shard: Shard, handlers: Mapping[str, Callable[[str], None]], role: str = "worker"
    ) -> None:
        self._shard = shard
        self._handlers = handlers
        self._role = role
        self.is_listening = False

    async def run(self) -> None:
        """Listen until cancelled. Returns if the shard is behind a pooler, which forwards no notifications."""
        shard = self._shard
        while True:
            try:
                async with await async_connections.connect_direct(shard, role=self._role) as conn:
                    await self._listen(conn)
            except PooledError:
                return
            except (psycopg.Error, OSError) as error:
                logger.debug(
                    "notifications_lost shard=%s error=%s formerly=cancel_hints_lost", shard.name, error
                )
            finally:
                self.is_listening = False
            await asyncio.sleep(RELISTEN_SECONDS)

    async def _listen(self, conn: async_connections.DirectConnection) -> None:
        while True:
            await conn.execute(
                "; ".join(f"LISTEN {channel}" for channel in self._handlers).encode(), prepare=False
            )
            self.is_listening = True
            for _ in range(RENEW_SECONDS):  # short waits, which the watchdog does not take for silence
                async for notice in conn.notifies(timeout=1):
                    self._handlers[notice.channel](notice.payload)
