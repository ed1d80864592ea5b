"""Wait for futures with a timeout. Each local activity needs two of these waits, and `asyncio.wait` costs more."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from math import ceil
from typing import Any
from weakref import WeakKeyDictionary

_TICK_SECONDS = 0.01  # waits that time out within the same tick share a timer
_Waiters = dict[int, set[asyncio.Future[None]]]  # by tick
_waiters: WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters] = WeakKeyDictionary()


async def wait_for_any(futures: Sequence[asyncio.Future[Any]], seconds: float) -> None:
    """Return when one of the futures is done, or after `seconds`. A cancellation does not reach the futures."""
    loop = asyncio.get_running_loop()
    waiter = loop.create_future()

    def wake(_: object) -> None:
        if not waiter.done():
            waiter.set_result(None)

    by_tick = _waiters.get(loop) or _waiters.setdefault(loop, {})
    tick = ceil((loop.time() + seconds) / _TICK_SECONDS)
    if (waiters := by_tick.get(tick)) is None:
        waiters = by_tick[tick] = set()
        loop.call_at(tick * _TICK_SECONDS, _time_out, by_tick, tick)
    waiters.add(waiter)
    for future in futures:
        future.add_done_callback(wake)
    try:
        await waiter
    finally:
        waiters.discard(waiter)
        for future in futures:
            future.remove_done_callback(wake)


def _time_out(by_tick: _Waiters, tick: int) -> None:
    for waiter in by_tick.pop(tick):
        if not waiter.done():
            waiter.set_result(None)
