"""Statements are throttled so that several runs share each one."""

from __future__ import annotations

import asyncio
from itertools import pairwise

from tocsin import clock
from tocsin_tasks.execution.throttle import Throttle


def test_partial_batches_are_throttled() -> None:
    async def begins(*full: bool) -> list[float]:
        pace, seen = Throttle(0.5), [clock.monotonic()]
        for each in full:
            await pace.wait(full=each)
            seen.append(clock.monotonic())
        return [later - earlier for earlier, later in pairwise(seen)]

    first, second, third = asyncio.run(begins(False, False, False))
    assert min(second, third) >= 0.5 > first


def test_first_and_full_batches_are_not_throttled() -> None:
    """With a pace of an hour."""

    async def turns() -> None:
        pace = Throttle(3600)
        await pace.wait(full=False)
        await pace.wait(full=True)

    asyncio.run(asyncio.wait_for(turns(), 240))
