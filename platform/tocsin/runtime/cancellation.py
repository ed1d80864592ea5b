"""Cancellation of background tasks at shutdown."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

REPEAT_INTERVAL = 3.0  # seconds that a task has for its cleanup


async def cancel_tasks(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Cancel the tasks repeatedly until they have ended, and ignore their exceptions.

    A single cancellation can be lost: a library may ignore one that arrives together with a result.
    """
    timer: asyncio.TimerHandle

    def cancel() -> None:
        nonlocal timer
        timer = asyncio.get_running_loop().call_later(REPEAT_INTERVAL, cancel)
        for task in tasks:
            task.cancel()

    cancel()
    try:
        await asyncio.gather(*tasks, return_exceptions=True)
    finally:
        timer.cancel()
