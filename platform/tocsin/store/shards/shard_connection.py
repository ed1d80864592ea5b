"""Statements of one loop in one shard. Each takes a connection from a pool that the loops of a thread share.
Concurrent calls can share a statement (`Batches`).

A statement has STATEMENT_SECONDS. One that takes longer (a host that no longer responds) is abandoned with its
connection, and the next statement opens another; whether the first was committed is then unknown, which is why every
statement here must be repeatable.

A read-only server is a standby, which may be promoted later: it counts as unreachable, and the next statement
connects again.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from time import monotonic
from weakref import WeakSet, WeakValueDictionary

import psycopg

from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.store.shards.async_connections import Connection, connect, tuning_with
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.faults import NEEDS_NEW_CONNECTION, Fault, classify
from tocsin.store.shards.pool import POLL_SECONDS, Pool

logger = logging.getLogger(__name__)

STATEMENT_SECONDS = 10.0
BACKOFF_SECONDS = (0.1, 0.2, 0.5, 1.0, 2.0)


class _SharedPool(Pool[Connection]):
    """Pool that is emptied when the last of its users is closed."""

    def __init__(self, url: str, role: str) -> None:
        super().__init__(url, role)
        self.users: WeakSet[ShardConnection] = WeakSet()

    def release_after[T](self, conn: Connection, work: asyncio.Future[T]) -> None:
        """Take back the connection of a statement that has ended, or was abandoned."""
        error = None if work.cancelled() else work.exception()
        has_failed = conn.closed or (error is not None and classify(error) in NEEDS_NEW_CONNECTION)
        if has_failed or work.cancelled():
            conn.pgconn.finish()
        self.release(conn)
        if has_failed or not self.users:
            self.close_idle()


# By thread, URL and role.
_pools: WeakValueDictionary[tuple[int, str, str], _SharedPool] = WeakValueDictionary()


class ShardConnection:
    """Connection to one shard; statements of different tasks are executed one after the other."""

    def __init__(
        self, url: str, name: str, *, settings: Mapping[str, str] | None = None, role: str = "worker"
    ) -> None:
        self._url = url
        self._role = role
        self._tuning = tuning_with(settings)
        self.name = name
        self._pool: _SharedPool | None = None
        self._failures = 0
        self._lock = asyncio.Lock()

    async def run[T](self, statement: Callable[[Connection], Awaitable[T]], extra_seconds: float = 0.0) -> T:
        """Run a statement; a large one gets more time. Raises ShardUnavailableError if it should be repeated."""
        async with self._lock:
            try:
                result = await self._run(statement, STATEMENT_SECONDS + extra_seconds)
            except (psycopg.Error, OSError, ShardUnavailableError) as error:
                if isinstance(error, psycopg.Error) and classify(error) in (None, Fault.MOVED):
                    raise
                self._failed(error)
                raise ShardUnavailableError(str(error)) from error
            self._failures = 0
            return result

    async def _run[T](self, statement: Callable[[Connection], Awaitable[T]], seconds: float) -> T:
        if (pool := self._pool) is None:
            key = threading.get_ident(), self._url, self._role
            pool = self._pool = _pools.setdefault(key, _SharedPool(self._url, self._role))
            pool.users.add(self)
        conn = pool.take(self._tuning) or await self._wait_for_connection(pool, seconds)
        work = asyncio.ensure_future(self._execute(conn, statement))
        work.add_done_callback(partial(pool.release_after, conn))  # also if this task is cancelled
        finished, _ = await asyncio.wait({work}, timeout=seconds)
        if not finished:
            work.cancel()
            pool.close_idle()  # they are probably silent as well
            raise ShardUnavailableError(f"no response within {seconds:.0f} s")
        return work.result()

    async def _execute[T](self, conn: Connection, statement: Callable[[Connection], Awaitable[T]]) -> T:
        if conn.session.tuning != self._tuning:
            try:
                await conn.tune(self._tuning)
            except BaseException:
                await conn.close()  # its settings are unknown
                raise
        return await statement(conn)

    @property
    def failing(self) -> bool:
        """Return whether the last statement failed to reach the shard."""
        return self._failures > 0

    async def pause(self) -> None:
        """Wait before the next attempt, longer after each consecutive failure."""
        await asyncio.sleep(BACKOFF_SECONDS[min(self._failures, len(BACKOFF_SECONDS)) - 1])

    async def close(self) -> None:
        """Close the connections, unless other loops use them."""
        pool = self._pool
        self._pool = None
        if pool is not None:
            pool.users.discard(self)
            if not pool.users:
                pool.close_idle()

    async def _wait_for_connection(self, pool: _SharedPool, seconds: float) -> Connection:
        began = monotonic()
        warning = asyncio.get_running_loop().call_later(STATEMENT_SECONDS, self._log_delay)
        try:
            while (conn := pool.take(self._tuning)) is None:
                if (waited := monotonic() - began) > seconds:
                    raise ShardUnavailableError(
                        f"no free connection within {seconds:.0f} s; run tocsin doctor"
                    )
                if not pool.reserve(waited):
                    await asyncio.sleep(POLL_SECONDS)
                    continue
                try:
                    return await connect(self._url, settings=self._tuning, role=self._role, patience=0)
                except BaseException as error:
                    if not pool.cancel(error):
                        raise
            return conn
        finally:
            warning.cancel()

    def _log_delay(self) -> None:
        logger.warning(
            "connection_delayed shard=%s: a new connection is waiting; check that the pooler's pool is not full",
            self.name,
        )

    def _failed(self, error: Exception) -> None:
        self._failures += 1
        if self._failures == 1:
            logger.warning("shard_unreachable shard=%s error=%s", self.name, str(error).strip()[:300])


class Batches[T, R]:
    """Batches of the calls that arrive while a statement is running.

    `work` receives the items of a batch and returns one result for each. If the database rejects the data of a batch,
    its calls are repeated one by one, so that one does not fail the others. With `key_of`, which returns the run of
    an item, a batch has only a few days.
    """

    def __init__(
        self,
        work: Callable[[Sequence[T]], Awaitable[Sequence[R]]],
        size: int = 200,
        key_of: Callable[[T], RunKey] | None = None,
    ) -> None:
        self._work = work
        self._size = size
        self._key_of = key_of
        self._waiting: deque[tuple[T, asyncio.Future[R]]] = deque()
        self._task: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        """Return the number of calls that wait for a statement."""
        return len(self._waiting)

    async def do(self, item: T) -> R:
        """Return the result for this item. Raises the exceptions of `work`."""
        future: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        self._waiting.append((item, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return await future

    async def _run(self) -> None:
        while self._waiting:
            batch = [self._waiting.popleft() for _ in range(min(self._size, len(self._waiting)))]
            for group in self._groups(batch):
                await self._do([pair for pair in group if not pair[1].done()])

    def _groups(
        self, batch: Sequence[tuple[T, asyncio.Future[R]]]
    ) -> list[Sequence[tuple[T, asyncio.Future[R]]]]:
        key_of = self._key_of
        return [batch] if key_of is None else groups(batch, lambda pair: key_of(pair[0]))

    async def _do(self, batch: Sequence[tuple[T, asyncio.Future[R]]]) -> None:
        if not batch:
            return
        try:
            results = await self._work([item for item, _ in batch])
        except Exception as error:
            if len(batch) > 1 and not isinstance(error, ShardUnavailableError):
                for pair in batch:
                    await self._do([pair])
                return
            for _, future in batch:
                if not future.done():
                    future.set_exception(error)
        else:
            for (_, future), result in zip(batch, results, strict=True):
                if not future.done():
                    future.set_result(result)
