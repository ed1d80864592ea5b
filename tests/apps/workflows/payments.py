"""Workflow whose activity fails on workers that have the variable BAD_DEPLOYMENT."""

from __future__ import annotations

import os

from tocsin import activity, workflow


@activity(max_attempts=None, retry_policy={"initial": "0.01s", "factor": 10, "max": "1h", "jitter": "none"})
def charge(order: int) -> int:
    if os.environ.get("BAD_DEPLOYMENT"):
        raise KeyError("currency")
    return order


@workflow
async def pay(order: int) -> int:
    return await charge(order)
