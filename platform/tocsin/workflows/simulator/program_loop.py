"""Async activities under test run on the loop of the program, as they do in its worker.

The simulation is sync code. For an async caller it therefore runs in a thread, and the caller's loop is free to run
the activities. That loop stays blocked until the first of them, so a call without any is atomic.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from tocsin.workflows.host import Host, is_async

R = TypeVar("R")


@dataclass(slots=True)
class _AsyncCall:
    """Call of an async client whose simulation is in progress."""

    host: Host = field(default_factory=Host)
    needs_loop: threading.Event = field(default_factory=threading.Event)
    activities_lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # for the calls of its activities


_call: ContextVar[_AsyncCall | None] = ContextVar("tocsin_test_call", default=None)
_blocked_loops: ContextVar[frozenset[object]] = ContextVar("tocsin_blocked_loops", default=frozenset())
_locks: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakKeyDictionary()
_thread = threading.local()


async def in_thread(function: Callable[[], R]) -> R:
    """Call a function of the simulation for async code. The calls of one loop take turns."""
    call, outer = _AsyncCall(), _call.get()
    is_nested = outer is not None and outer.host.loop is call.host.loop
    outcome: Future[tuple[Any, BaseException | None]] = Future()

    def work() -> None:
        _call.set(call)
        _thread.has_async_caller = True
        outcome.set_running_or_notify_cancel()
        try:
            outcome.set_result((function(), None))
        except BaseException as error:
            outcome.set_result((None, error))
        call.needs_loop.set()

    async with (
        outer.activities_lock if outer and is_nested else _locks.setdefault(call.host.loop, asyncio.Lock())
    ):
        threading.Thread(target=copy_context().run, args=(work,), name="simulation", daemon=True).start()
        call.needs_loop.wait()
        try:
            result, error = outcome.result() if outcome.done() else await asyncio.wrap_future(outcome)
        except asyncio.CancelledError:
            call.host.cancel_calls()
            await asyncio.wrap_future(outcome)  # the next call must not run next to this one
            raise
    if error is not None:
        raise error
    value: R = result
    return value


def has_async_caller() -> bool:
    """Return whether this thread runs an event loop, or the simulation for one."""
    return asyncio._get_running_loop() is not None or hasattr(_thread, "has_async_caller")


@contextmanager
def blocking() -> Iterator[None]:
    """Note that the loop of this thread, if it has one, cannot run activities inside the block."""
    token = _blocked_loops.set(_blocked_loops.get() | {asyncio._get_running_loop()})
    try:
        yield
    finally:
        _blocked_loops.reset(token)


def placed(
    function: Callable[..., Any], inner: Callable[..., Any], worker: Host | None
) -> Callable[..., Any]:
    """Return `inner`, which calls an activity's function, on the loop of its worker or of the async caller."""
    call = _call.get()
    host = worker or (call.host if call else None)
    if host is None or not is_async(function) or host.loop in _blocked_loops.get():
        return inner
    if call is not None:
        call.needs_loop.set()
    return partial(host.call, inner)
