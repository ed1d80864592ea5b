"""Batches: calls that arrive while a statement is running share the next one.

If the database rejects the data of a batch, its calls are repeated one by one, so that one does not fail the others.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

from tocsin.errors import ShardUnavailableError

T = TypeVar("T")
R = TypeVar("R")


class Batches(Generic[T, R]):
    """Batches of concurrent calls. `work` receives the items of a batch and returns one result for each."""

    def __init__(self, work: Callable[[Sequence[T]], Awaitable[Sequence[R]]], size: int = 200) -> None:
        self._work, self._size = work, size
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
            await self._do([pair for pair in batch if not pair[1].done()])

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
