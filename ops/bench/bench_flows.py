"""Workflows that do nothing, for `workflows.py`: what is measured is what it costs to keep track of them."""

from __future__ import annotations

import asyncio

from tocsin import activity, workflow


@activity
async def nothing(number: int) -> int:
    """One step."""
    return number + 1


@workflow
async def steps(count: int) -> int:
    """One after the other."""
    number = 0
    for _ in range(count):
        number = await nothing(number)
    return number


@workflow
async def fan_out(count: int) -> int:
    """All at once."""
    return sum(await asyncio.gather(*(nothing(0) for _ in range(count))))


@workflow
async def sleeps(until: float) -> None:
    """A timer that fires at an instant."""
    await asyncio.sleep(until - workflow.now().timestamp())


@workflow
async def waits() -> None:
    """Answer queries, and never end."""

    @workflow.query
    def status() -> str:
        return "open"

    await workflow.until(lambda: False)
