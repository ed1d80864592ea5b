"""Workflow for a steady load. It lasts over a second, so some are live at any moment."""

from __future__ import annotations

import asyncio

from tocsin import activity, workflow


@activity
def double(number: int) -> int:
    return 2 * number


@workflow
async def order(number: int) -> int:
    doubled = await double(number)
    await asyncio.sleep(1.5)
    return await double(doubled)


@workflow
async def reminder() -> int:
    await asyncio.sleep(8)
    return await order.child(5)
