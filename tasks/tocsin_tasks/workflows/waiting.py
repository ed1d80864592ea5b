"""Wait for futures with a timeout. Each local activity needs two of these waits, and `asyncio.wait` costs more."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any


async def wait_for_any(futures: Sequence[asyncio.Future[Any]], seconds: float) -> None:
    """Return when one of the futures is done, or after `seconds`. A cancellation does not reach the futures."""
    loop = asyncio.get_running_loop()
    waiter = loop.create_future()

    def wake(_: object) -> None:
        if not waiter.done():
            waiter.set_result(None)

    timer = loop.call_later(seconds, wake, None)
    for future in futures:
        future.add_done_callback(wake)
    try:
        await waiter
    finally:
        timer.cancel()
        for future in futures:
            future.remove_done_callback(wake)
