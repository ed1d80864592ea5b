"""Separate thread for the team's code, so that blocking code does not delay the heartbeats of the executor's loop.

Calls and results are passed in batches: all that arrive while the other thread is busy share one wake-up.
`asyncio.to_thread` and `run_coroutine_threadsafe` need two wake-ups per call, which is most of the cost of a short
call.

A call that does not return can be interrupted (`interrupt_after`), so that one workflow cannot block all others.

Weakness: a call that waits in C code (`time.sleep`, a lock) is only interrupted when that code returns.
"""

from __future__ import annotations

import asyncio
import ctypes
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar

from tocsin.clock import monotonic
from tocsin.telemetry.liveness import WatchedThread

T = TypeVar("T")


class _CallQueue:
    """Queue of functions that the event loop of another thread calls in order."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._woken = False

    def call(self, function: Callable[..., object], *args: Any) -> None:
        """Add a call; any thread."""
        self._calls.append((function, args))
        if not self._woken:
            self._woken = True
            with suppress(RuntimeError):  # the loop is closed, because the process is shutting down
                self.loop.call_soon_threadsafe(self._run)

    def _run(self) -> None:
        self._woken = False  # first, so that later calls wake the loop again
        while self._calls:
            function, args = self._calls.popleft()
            function(*args)


class Interrupted(BaseException):
    """Exception raised in code that does not return."""


class SideThread:
    """Thread with an event loop for the team's code. Results return to the loop that makes the calls."""

    def __init__(self, name: str, threads: int = 1) -> None:
        """`threads` is the number of blocking functions that can run concurrently."""
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(threads, name))
        self._calls = _CallQueue(self._loop)
        self._lock = threading.Lock()
        self._call_start: float | None = None  # monotonic clock
        self._watched = (0.0, 0.0)  # start of the last call that `interrupt_after` saw, and the CPU time then
        self._interrupting = False
        self._results: _CallQueue | None = None
        self._thread = WatchedThread(target=self._loop.run_forever, name=name, daemon=True)
        self._thread.start()

    async def run(self, function: Callable[..., T], *args: Any) -> T:
        """Call a function in the thread. Raises the function's exceptions."""
        future: asyncio.Future[T] = self._future()

        def work() -> None:
            result: Any = None
            error: BaseException | None = None
            try:
                result = self._timed(function, *args)
            except Interrupted:
                error = RuntimeError(
                    "the workflow's code did not return; move long or blocking work into an activity"
                )
            except BaseException as raised:
                error = _ordinary(raised)
            self._end(future, result, error)

        self._calls.call(work)
        return await future

    def _timed(self, function: Callable[..., T], *args: Any) -> T:
        with self._lock:
            self._call_start = monotonic()
        try:
            return function(*args)
        finally:
            with self._lock:
                self._call_start, interrupting, self._interrupting = None, self._interrupting, False
            if interrupting:
                with suppress(Interrupted):
                    time.sleep(0.1)  # a late exception must arrive here, not in the next call
                raise Interrupted  # again, because a task of the workflow may have caught the first one

    def interrupt_after(self, busy: float, waiting: float) -> bool:
        """Interrupt the current call of `run` if it has used `busy` seconds of CPU time, or taken `waiting` seconds.

        Return whether it was interrupted. CPU time counts from the first time that this method sees the call, because
        reading it for each call would cost more than most calls.
        """
        with self._lock:
            if self._call_start is None or self._interrupting or self._thread.ident is None:
                return False
            cpu = time.clock_gettime(time.pthread_getcpuclockid(self._thread.ident))
            if self._watched[0] != self._call_start:
                self._watched = self._call_start, cpu
            if cpu - self._watched[1] <= busy and monotonic() - self._call_start <= waiting:
                return False
            self._interrupting = True
            thread = ctypes.c_ulong(self._thread.ident)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(Interrupted))
            return True

    def start(self, make: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Future[T]:
        """Run a coroutine in the thread. Cancelling the returned future cancels the coroutine."""
        future: asyncio.Future[T] = self._future()
        tasks: list[asyncio.Task[T]] = []

        async def work() -> None:
            try:
                result = await make()
            except BaseException as error:
                self._end(future, None, _ordinary(error))
            else:
                self._end(future, result, None)

        def begin() -> None:
            tasks.append(self._loop.create_task(work()))  # type: ignore[arg-type]

        def stop(done: asyncio.Future[T]) -> None:
            if done.cancelled():
                self._calls.call(lambda: [task.cancel() for task in tasks])

        self._calls.call(begin)
        future.add_done_callback(stop)
        return future

    def close(self) -> None:
        """End the thread after its current call."""
        self._calls.call(self._loop.stop)

    def _future(self) -> asyncio.Future[Any]:
        if self._results is None:
            self._results = _CallQueue(asyncio.get_running_loop())
        return self._results.loop.create_future()

    def _end(self, future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
        def settle() -> None:
            if future.done():  # the caller was cancelled
                return
            if error is None:
                future.set_result(result)
            elif isinstance(error, asyncio.CancelledError):
                future.set_exception(RuntimeError("it cancelled itself"))
            else:
                future.set_exception(error)

        assert self._results is not None
        self._results.call(settle)


def _ordinary(error: BaseException) -> BaseException:
    """Return the exception, or a RuntimeError for types that would end the executor's loop."""
    if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit | StopIteration):
        return RuntimeError(f"it raised {type(error).__name__}")
    return error
