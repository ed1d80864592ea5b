"""Minimum interval between the statements of a loop."""

from __future__ import annotations

import asyncio

from tocsin import clock


class Throttle:
    """Throttle that starts statements at least `seconds` apart, so that batches gather under load."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._next = 0.0

    async def wait(self, *, full: bool) -> None:
        """Return when the next statement may start; immediately when its batch is full."""
        delay = self._next - clock.monotonic()
        if delay > 0 and not full:
            await asyncio.sleep(delay)
        self._next = clock.monotonic() + self._seconds
