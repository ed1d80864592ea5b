"""Reconnecting connection to one shard: opened on first use, closed when it breaks.

A statement has STATEMENT_SECONDS. One that takes longer (a host that no longer responds) is abandoned with its
connection, and the next statement opens another; whether the first was committed is then unknown, which is why every
statement here must be repeatable.

A read-only server is a standby, which may be promoted later: it counts as unreachable, and the next statement
connects again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeVar

import psycopg

from tocsin.errors import ShardUnavailableError
from tocsin.store.shards.async_connections import Connection, connect

logger = logging.getLogger(__name__)

T = TypeVar("T")
STATEMENT_SECONDS = 10.0
UNREACHABLE = (
    psycopg.OperationalError,
    psycopg.InterfaceError,
    psycopg.errors.ReadOnlySqlTransaction,
    psycopg.errors.InsufficientPrivilege,  # until an operator grants it
    OSError,
    ShardUnavailableError,
)
BACKOFF_SECONDS = (0.1, 0.2, 0.5, 1.0, 2.0)


class ShardConnection:
    """Connection to one shard; statements of different tasks are executed one after the other."""

    def __init__(
        self, url: str, name: str, *, settings: Mapping[str, str] | None = None, role: str = "worker"
    ) -> None:
        self._connect = partial(connect, url, settings=settings, role=role)
        self.name = name
        self._conn: Connection | None = None
        self._failures = 0
        self._lock = asyncio.Lock()

    async def run(self, statement: Callable[[Connection], Awaitable[T]], extra_seconds: float = 0.0) -> T:
        """Run a statement; a large one gets more time. Raises ShardUnavailableError if it should be repeated."""
        async with self._lock:
            try:
                result = await self._run(statement, STATEMENT_SECONDS + extra_seconds)
            except UNREACHABLE as error:
                await self._failed(error)
                raise ShardUnavailableError(str(error)) from error
            self._failures = 0
            return result

    async def _run(self, statement: Callable[[Connection], Awaitable[T]], seconds: float) -> T:
        conn = await self._open()
        work = asyncio.ensure_future(statement(conn))
        finished, _ = await asyncio.wait({work}, timeout=seconds)
        if not finished:
            self._abandon(work)
            raise ShardUnavailableError(f"no response within {seconds:.0f} s")
        return work.result()

    @property
    def failing(self) -> bool:
        """Return whether the last statement failed to reach the shard."""
        return self._failures > 0

    async def pause(self) -> None:
        """Wait before the next attempt, longer after each consecutive failure."""
        await asyncio.sleep(BACKOFF_SECONDS[min(self._failures, len(BACKOFF_SECONDS)) - 1])

    async def close(self) -> None:
        """Close the connection, if there is one."""
        conn, self._conn = self._conn, None
        if conn is not None:
            await conn.close()

    async def _open(self) -> Connection:
        if self._conn is None or self._conn.closed:
            warning = asyncio.get_running_loop().call_later(STATEMENT_SECONDS, self._log_delay)
            try:
                self._conn = await self._connect()
            finally:
                warning.cancel()
        return self._conn

    def _log_delay(self) -> None:
        logger.warning(
            "connection_delayed shard=%s: a new connection is waiting; check that the pooler's pool is not full",
            self.name,
        )

    def _abandon(self, work: asyncio.Future[T]) -> None:
        self._conn = None
        work.add_done_callback(lambda finished: finished.cancelled() or finished.exception())
        work.cancel()

    async def _failed(self, error: Exception) -> None:
        self._failures += 1
        if self._failures == 1:
            logger.warning("shard_unreachable shard=%s error=%s", self.name, str(error).strip()[:300])
        usable = self._conn is not None and not (self._conn.closed or self._conn.broken)
        if not usable or isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
            await self.close()
