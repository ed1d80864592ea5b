"""Workflow that charges a card twice and then fails."""

from __future__ import annotations

import os
import urllib.request

from tocsin import ActivityError, activity, workflow


@activity(max_attempts=1)
def charge(order: str) -> None:
    """Call the receiver."""
    with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/status/200?order={order}", timeout=60) as response:
        response.read()


@workflow
async def charge_then_fail(order: str) -> None:
    """Fail after two activities have finished."""
    await charge(order)
    await charge(order)
    raise KeyError("b")


_declined: set[str] = set()


@activity(max_attempts=1)
def verify(order: str) -> None:
    """Fail in the first execution."""
    if order not in _declined:
        _declined.add(order)
        raise ConnectionError("the bank is <unreachable>")


@workflow
async def collect_errors(order: str) -> None:
    """Catch the error of an activity, and fail after another one."""
    errors = []
    try:
        await verify(order)
    except ActivityError as error:
        errors.append(error.type)
    await charge(order)
    if errors:
        raise RuntimeError(errors)
