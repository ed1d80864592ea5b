"""Next release of `shop`: workflows and activities that workers of the first release do not have."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import urllib.request
from typing import Any

from tocsin import ActivityError, PermanentError, activity, workflow

_lock = threading.Lock()
_running = _most = 0


def _call(path: str) -> None:
    with urllib.request.urlopen(f"{os.environ['SHOP_URL']}/{path}", timeout=600) as answer:
        answer.read()


@activity(retryPolicy={"maxAttempts": 2, "initial": "0s"})
def audit(order: int) -> int:
    """Return its attempt; its first attempt fails for every third order."""
    _call(f"ok?audit={order}")
    if order % 3 == 0 and activity.info().attempt == 1:
        raise ConnectionError("the auditor is away")
    return activity.info().attempt


@workflow
async def audited(orders: int) -> list[int]:
    """Start more concurrent activities than one worker executes locally."""
    return list(await asyncio.gather(*(audit(order) for order in range(orders))))


@activity(timeout="30s", retryPolicy={"maxAttempts": 1})
def transfer() -> None:
    """Kill the worker after money has moved."""
    _call(f"ok?transfer={activity.info().attempt}")
    os._exit(5)


@activity(timeout="30s", retryPolicy={"maxAttempts": 2, "initial": "0s"})
def kill_once() -> int:
    """Kill the first worker; return the attempt at the second one."""
    _call(f"ok?attempt={activity.info().attempt}")
    if activity.info().attempt == 1:
        os._exit(5)
    return activity.info().attempt


@workflow
async def survives(what: str) -> Any:
    """Return the result of an activity that kills its worker, or the reason of its failure."""
    try:
        return await {"transfer": transfer, "kill_once": kill_once}[what]()
    except ActivityError as error:
        return error.reason


@activity(timeout="60s", retryPolicy={"maxAttempts": 3, "initial": "0s"})
def held() -> int:
    """Return the attempt number once the receiver responds."""
    _call("hold")
    return activity.info().attempt


@workflow
async def waits_for_held() -> int:
    """Execute an activity that is in progress when its worker is stopped."""
    return int(await held())


class BrokenTextError(Exception):
    """Exception that cannot be converted to a string."""

    def __str__(self) -> str:
        return 404  # type: ignore[return-value]  # noqa: PLE0307


class OutOfPaperError(BaseException):
    """Not an Exception."""


@activity(timeout="50s", retryPolicy={"maxAttempts": 1})
def fail(how: str) -> Any:
    """Raise an error that a future cannot carry or the database cannot store."""
    match how:
        case "next":
            return next(number for number in [1] if number > 10)
        case "exit":
            raise SystemExit(3)
        case "base":
            raise OutOfPaperError("no paper")
        case "text":
            raise BrokenTextError
        case "half":
            raise ValueError("a\udce2b")
        case _:
            raise PermanentError(how)


@activity(timeout="50s", retryPolicy={"maxAttempts": 1})
async def fail_async(how: str) -> Any:
    """Do the same on the event loop."""
    return fail.function(how)


@workflow
async def error_texts(how: str) -> list[str]:
    """Return the errors of a sync and of an async activity."""
    errors = []
    for failing in (fail, fail_async):
        try:
            await failing(how)
        except ActivityError as error:
            errors.append(error.error)
    return errors


@activity(timeout="60s", heartbeat="3s", retryPolicy={"maxAttempts": 2, "initial": "0s"})
def beats() -> int:
    """Send heartbeats until the worker dies; return the second attempt."""
    _call(f"ok?beats={activity.info().attempt}")
    while activity.info().attempt == 1:
        activity.heartbeat()
        time.sleep(0.2)
    return activity.info().attempt


@workflow
async def watched() -> int:
    """An activity with a short heartbeat."""
    return int(await beats())


@activity
def pool() -> str:
    """Return the pools of its worker."""
    return os.environ.get("TOCSIN_POOLS", "default")


@activity(pool="gpu")
def render() -> str:
    """Return the pools of its worker: those with a GPU."""
    return os.environ.get("TOCSIN_POOLS", "default")


@workflow(pool="gpu")
async def rendered() -> list[str]:
    """A child with a pool, which its activity inherits."""
    return [str(await pool()), str(await pool.with_options(pool="default")())]


@workflow
async def pools() -> list[Any]:
    """Activities and a child in several pools."""
    return [await pool(), await render(), await pool.with_options(pool="gpu")(), await rendered.child()]


@activity(concurrency={"max": 2})
def narrow() -> int:
    """Return the number of concurrent executions of this activity."""
    global _running, _most
    with _lock:
        _running += 1
        _most = max(_most, _running)
    time.sleep(0.1)
    with _lock:
        _running -= 1
        return _most


@workflow
async def queues_up(many: int) -> int:
    """Start more executions than may run concurrently."""
    return max(await asyncio.gather(*(narrow() for _ in range(many))))


@workflow
async def pool_of_child() -> str:
    """Return the pools of the worker that executes its activity."""
    return await pool()


@workflow
async def moves_child() -> list[str]:
    """Start the same child in its parent's pool and in another one."""
    return [await pool_of_child.child(), await pool_of_child.with_options(pool="gpu").child()]


@workflow(concurrency={"max": 1})
async def exclusive() -> None:
    """Wait for the signal `leave`."""
    signals: list[None] = []

    @workflow.signal
    def leave() -> None:
        signals.append(None)

    await workflow.until(lambda: signals)


@workflow
async def two_exclusive_children() -> None:
    """Start two children, of which one may run at a time."""
    await asyncio.gather(exclusive.child(), exclusive.child())


@workflow
async def over_the_rate(is_child: bool) -> None:
    """Request three executions, of which two may start in a minute."""
    limit = {"per_minute": 2}
    child, own = pool_of_child.with_options(concurrency=limit).child, pool.with_options(concurrency=limit)
    await asyncio.gather(*(child() if is_child else own() for _ in range(3)))
