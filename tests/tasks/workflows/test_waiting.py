"""Waits for the first of several futures."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.patience import PATIENCE
from tocsin_tasks.workflows.waiting import wait_for_any


@pytest.mark.parametrize("is_done_before", [True, False])
def test_first_end_ends_the_wait_without_raising(is_done_before: bool) -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        pending, cancelled = loop.create_future(), loop.create_future()
        if is_done_before:
            cancelled.cancel()
        else:
            loop.call_soon(cancelled.cancel)
        await asyncio.wait_for(wait_for_any([pending, cancelled], 2 * PATIENCE), PATIENCE)
        assert cancelled.done()
        assert not pending.done()

    asyncio.run(scenario())


def test_timeout_and_cancellation_leave_the_futures_pending() -> None:
    async def scenario() -> None:
        pending = asyncio.get_running_loop().create_future()
        await wait_for_any([pending], 0)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await wait_for_any([pending], PATIENCE)
        assert not pending.done()

    asyncio.run(scenario())
