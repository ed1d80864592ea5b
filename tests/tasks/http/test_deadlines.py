"""Shared timers for the deadlines of HTTP calls."""

from __future__ import annotations

import asyncio

from tocsin.clock import monotonic
from tocsin_tasks.http.deadlines import Deadlines


async def _wait(deadlines: Deadlines, deadline: float, event: asyncio.Event) -> str:
    try:
        with deadlines.until(deadline):
            await event.wait()
    except TimeoutError:
        return "late"
    return "in time"


def test_only_the_calls_that_are_still_waiting_time_out() -> None:
    async def main() -> list[str]:
        deadlines, answered, never = Deadlines(), asyncio.Event(), asyncio.Event()
        answered.set()
        now = monotonic()
        calls = [(now, never), (now, answered), (now, never), (now + 3600, answered)]
        outcomes = await asyncio.gather(*(_wait(deadlines, *call) for call in calls))
        assert len(deadlines) == 0
        return [*outcomes, await _wait(deadlines, now, never)]

    assert asyncio.run(main()) == ["late", "in time", "late", "in time", "late"]


def test_cancellation_is_not_mistaken_for_the_timeout() -> None:
    async def main() -> bool:
        deadlines = Deadlines()
        call = asyncio.create_task(_wait(deadlines, monotonic(), asyncio.Event()))
        # Due before the deadline's timer, and in the same turn of the loop.
        asyncio.get_running_loop().call_soon(asyncio.get_running_loop().call_soon, call.cancel)
        await asyncio.wait([call])
        assert len(deadlines) == 0
        return call.cancelled()

    assert asyncio.run(main())
