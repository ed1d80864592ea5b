"""Workflow that charges a card twice and then fails."""

from __future__ import annotations

import os
import urllib.request

from tocsin import activity, workflow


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
