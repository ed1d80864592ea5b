"""Order of callbacks for a chapter that began on Python 3.11 and continues on a newer one.

Since Python 3.12, `asyncio.wait_for` runs a coroutine without a task of its own, and `asyncio.gather` of finished
futures returns without a turn of the loop. Both change the order of a workflow's decisions.
"""

from __future__ import annotations

import asyncio
from asyncio import events
from functools import partial
from typing import Any

_wait_for, _gather = asyncio.wait_for, asyncio.gather


def _applies() -> bool:
    return getattr(events._get_running_loop(), "first_python", "") == "3.11"


async def wait_for(fut: Any, timeout: float | None) -> Any:
    """Return the result of an awaitable, as asyncio does. Raises TimeoutError."""
    if timeout is None or timeout <= 0 or not _applies():
        return await _wait_for(fut, timeout)
    loop = asyncio.get_running_loop()
    waiter = loop.create_future()
    timer = loop.call_later(timeout, _release_waiter, waiter)
    work = asyncio.ensure_future(fut)
    try:
        cancellation = await _until_released(waiter, work)
        if not work.done():
            work.cancel()
            if cancellation := await _until_released(loop.create_future(), work) or cancellation:
                raise cancellation
            if work.cancelled():
                raise TimeoutError from asyncio.CancelledError()  # the cause marks an expiry for repairs
        return work.result()
    finally:
        timer.cancel()


async def _until_released(
    waiter: asyncio.Future[None], work: asyncio.Future[Any]
) -> asyncio.CancelledError | None:
    """Await the waiter, which the end of the work releases; return the error if this task is cancelled."""
    work.add_done_callback(release := partial(_release_waiter, waiter))
    try:
        await waiter
    except asyncio.CancelledError as error:
        return error
    finally:
        work.remove_done_callback(release)
    return None


def _release_waiter(waiter: asyncio.Future[None], _: object = None) -> None:
    """Wake the waiting task. `timers.is_limit` recognises this name."""
    if not waiter.done():
        waiter.set_result(None)


def gather(*awaitables: Any, return_exceptions: bool = False) -> Any:
    """Return a future of all results, as asyncio does."""
    gathered: Any = _gather(*awaitables, return_exceptions=return_exceptions)
    if not (awaitables and gathered.done() and _applies()):
        return gathered
    loop = gathered.get_loop()
    error = gathered.exception()
    delayed = type(gathered)([], loop=loop)
    loop.call_soon(
        partial(delayed.set_exception, error) if error else partial(delayed.set_result, gathered.result())
    )
    return delayed


REPLACEMENTS = {_wait_for: wait_for, _gather: gather}
