"""Module that changes the settings of `decimal` when a worker imports it."""

from __future__ import annotations

import asyncio
import decimal

from tocsin import activity, workflow

decimal.getcontext().prec = 3
decimal.getcontext().rounding = decimal.ROUND_DOWN


def divide() -> decimal.Decimal:
    return decimal.Decimal(2) / 3


in_thread = activity(divide)


@activity
async def on_loop() -> decimal.Decimal:
    return divide()


@workflow
async def changes_precision() -> None:
    decimal.getcontext().prec = 10


@workflow
async def thirds() -> list[decimal.Decimal]:
    first = divide()
    await changes_precision.child()
    return [first, *await asyncio.gather(in_thread(), on_loop()), divide()]
