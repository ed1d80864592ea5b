"""Limit for the large values that the workflow tasks of a worker have in memory.

As Python objects, with the copies that code receives, a value takes many times the size of its JSON. Without a
limit, a burst of large workflows would exhaust the memory, and garbage collections would outlast the leases.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

MAX_BYTES = 32 * 1024 * 1024  # of JSON


class ValueBudget:
    """Bytes that each workflow task has loaded. Used on the executor's loop."""

    def __init__(self) -> None:
        self._loaded: dict[object, int] = {}
        self._turn = asyncio.Lock()
        self._released = asyncio.Event()

    @asynccontextmanager
    async def turn(self, holder: object) -> AsyncIterator[None]:
        """Wait until there is room. A holder that has loaded before continues, so that it can end."""
        if holder in self._loaded:
            yield
            return
        async with self._turn:
            while sum(self._loaded.values()) >= MAX_BYTES:
                self._released.clear()
                await self._released.wait()
            yield

    def add(self, holder: object, size: int) -> None:
        """Count bytes until `release`."""
        self._loaded[holder] = self._loaded.get(holder, 0) + size

    def release(self, holder: object) -> None:
        """Free the bytes of a workflow task that has ended."""
        if self._loaded.pop(holder, None) is not None:
            self._released.set()
