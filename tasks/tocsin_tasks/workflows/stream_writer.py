"""Writer of the items that one attempt of an activity emits.

The first item is written immediately. Those that arrive during a write or within PAUSE_SECONDS after it share the
next one. A write is repeated while the database is unavailable, until the attempt loses its lease.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.store.workflows.streams import Chunk, Source

PAUSE_SECONDS = 0.015
RETRY_SECONDS = 0.5
CHUNK_BYTES = 256 * 1024
MAX_UNWRITTEN_BYTES = 64 * 1024 * 1024


class StreamWriter:
    """Writer on the executor's loop; `add` is called in the threads of activities."""

    def __init__(
        self,
        workflow: RunKey,
        source: Source,
        seal: Callable[[list[Any]], Awaitable[list[Any]]],
        write: Callable[[Chunk], Awaitable[None]],
    ) -> None:
        self._workflow = workflow
        self._source = source
        self._seal = seal
        self._write = write
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._unwritten: deque[tuple[Any, int]] = deque()
        self._size = 0
        self.has_items = False
        self._is_started = self._is_flushing = self._is_closed = False
        self._task: asyncio.Task[None] | None = None

    def add(self, value: Any, size: int) -> None:
        """Queue a JSON value of this size. Raises BufferError if the database does not keep up."""
        with self._lock:
            if self._size > MAX_UNWRITTEN_BYTES:
                raise BufferError(f"{self._size} emitted bytes are not stored yet: emit less, or more slowly")
            self._unwritten.append((value, size))
            self._size += size
            self.has_items = True
            must_start = not self._is_started
            self._is_started = True
        if must_start:
            with suppress(RuntimeError):  # the loop is closed, because the process is shutting down
                self._loop.call_soon_threadsafe(self._start)

    async def flush(self) -> None:
        """Wait until all items are stored. Raises the exceptions of the codec."""
        self._is_flushing = True
        if self._unwritten:
            self._start()
        if self._task is not None:
            await self._task

    def close(self) -> None:
        """Discard the items that are not stored, and all later ones."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()

    def _start(self) -> None:
        task = self._task
        if not self._is_closed and (task is None or (task.done() and task.exception() is None)):
            self._task = asyncio.create_task(self._write_all())

    async def _write_all(self) -> None:
        while values := self._take():
            chunk = Chunk(
                key=self._workflow, at=clock.now(), values=await self._seal(values), source=self._source
            )
            while True:
                try:
                    await self._write(chunk)
                    break
                except ShardUnavailableError:
                    chunk = replace(chunk, is_repeated=True)
                    await asyncio.sleep(RETRY_SECONDS)
            if self._size < CHUNK_BYTES and not self._is_flushing:
                await asyncio.sleep(PAUSE_SECONDS)

    def _take(self) -> list[Any]:
        values = []
        taken = 0
        with self._lock:
            while self._unwritten and taken < CHUNK_BYTES:
                value, size = self._unwritten.popleft()
                values.append(value)
                taken += size
            self._size -= taken
            self._is_started = bool(values)
        return values
