"""Threads and tasks that call one simulation concurrently, such as the request handlers of a web framework.

The simulation is sync code under a lock, which it releases while the team's functions run. For an async caller it
runs in a thread, so that the caller's loop can run the async activities, as it would in the program's worker.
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
from typing import Any

from tocsin.workflows.host import Host, is_async
from tocsin.workflows.team_code.loading import uses_django


@dataclass(slots=True)
class _AsyncCall:
    """Call of an async client. Its loop is blocked until the lock is free, so that calls keep their order."""

    host: Host = field(default_factory=Host)
    has_released: threading.Event = field(default_factory=threading.Event)
    is_cancelled: bool = False


_async_call: ContextVar[_AsyncCall | None] = ContextVar("tocsin_async_call", default=None)
# The `Callers.outside` blocks around the current code, with the loops that they block.
_outer_blocks: ContextVar[dict[object, object]] = ContextVar("tocsin_outer_blocks")


class Callers:
    """Lock of a simulation."""

    def __init__(self) -> None:
        self._lock = threading.Condition(threading.Lock())
        self._owner: int | None = None
        self._blocks: set[object] = set()  # of `outside`

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Hold the lock. A thread may enter again."""
        if self._owner == threading.get_ident():
            yield
            return
        with self._lock:
            self._owner = threading.get_ident()
            try:
                yield
            finally:
                self._owner = None

    @contextmanager
    def outside(self) -> Iterator[None]:
        """Let other callers in while the team's code runs."""
        with self.inside():
            self._blocks.add(block := object())
            token = _outer_blocks.set(_outer_blocks.get({}) | {block: asyncio._get_running_loop()})
            self._before_release()
            self._lock.release()
            try:
                yield
            finally:
                self._lock.acquire()
                self._owner = threading.get_ident()
                _outer_blocks.reset(token)
                self._blocks.remove(block)
                self._lock.notify_all()

    def wait_for_other_caller(self) -> bool:
        """Wait for an activity that another caller executes; return False if there is none.

        A thread with an event loop does not wait, because that activity may need the loop.
        """
        with self.inside():
            if self._blocks <= _outer_blocks.get({}).keys() or asyncio._get_running_loop() is not None:
                return False
            self._before_release()
            self._lock.wait()
            self._owner = threading.get_ident()
            return True

    def _before_release(self) -> None:
        self._owner = None
        if call := _async_call.get():
            call.has_released.set()


async def in_thread[R](function: Callable[[], R]) -> R:
    """Call a function of the simulation for async code. A cancellation lets an activity in progress continue."""
    await asyncio.sleep(0)  # a task that starts a worker gets its turn
    if uses_django():  # which finds the test's connection only from this thread
        return function()
    call = _AsyncCall()
    outcome: Future[R] = Future()
    outcome.set_running_or_notify_cancel()

    def work() -> None:
        _async_call.set(call)
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)
        call.has_released.set()

    threading.Thread(target=copy_context().run, args=(work,), name="simulation", daemon=True).start()
    call.has_released.wait()
    try:
        return await asyncio.wrap_future(outcome)
    except asyncio.CancelledError:
        call.is_cancelled = True
        raise


def is_cancelled() -> bool:
    """Return whether the async caller of this thread has stopped waiting."""
    return (call := _async_call.get()) is not None and call.is_cancelled and not _outer_blocks.get({})


def placed(
    function: Callable[..., Any], inner: Callable[..., Any], worker: Host | None
) -> Callable[..., Any]:
    """Return `inner`, which calls an activity's function, on the loop of its worker or of the async caller."""
    call = _async_call.get()
    host = worker or (call.host if call else None)
    if host is None or uses_django() or not is_async(function) or host.loop in _outer_blocks.get().values():
        return inner
    return partial(host.call, inner)
