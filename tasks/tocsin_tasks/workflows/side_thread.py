"""Separate thread for the team's code, so that blocking code does not delay the heartbeats of the executor's loop.

Calls and results are passed in batches: all that arrive while the other thread is busy share one wake-up.
`asyncio.to_thread` and `run_coroutine_threadsafe` need two wake-ups per call, which is most of the cost of a short
call.

A call that makes no progress can be interrupted (`interrupt_after`), so that one workflow cannot block all others.

Weakness: a call that waits in C code (`time.sleep`, a lock) is only interrupted when that code returns.
"""

from __future__ import annotations

import asyncio
import ctypes
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Protocol

from tocsin.clock import monotonic
from tocsin.telemetry.liveness import WatchedThread
from tocsin.workflows.errors import is_own_file
from tocsin.workflows.event_loop.loop import Interrupted

_FRAMES = 15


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


class BlockedError(RuntimeError):
    """Call that was interrupted. `stack` shows where it was."""

    def __init__(self, stack: str) -> None:
        super().__init__("the workflow's code did not return; move long or blocking work into an activity")
        self.stack = stack


class WatchedWork(Protocol):
    """Work of a call, as the thread that interrupts it sees it."""

    @property
    def survived_interruptions(self) -> int:
        """Number of interruptions that the work has handled, so that the call need not fail."""

    @property
    def progress(self) -> int:
        """Number that changes while the work advances."""


class SideThread:
    """Thread with an event loop for the team's code. Results return to the loop that makes the calls."""

    def __init__(self, name: str, executor: ThreadPoolExecutor | None = None) -> None:
        """`executor` runs the blocking functions of coroutines."""
        self._loop = asyncio.new_event_loop()
        if executor is not None:
            self._loop.set_default_executor(executor)
        self._calls = _CallQueue(self._loop)
        self._lock = threading.Lock()
        self._call: tuple[float, WatchedWork | None] | None = None  # with its start on the monotonic clock
        # The call and its progress when `interrupt_after` last saw a change, with the time and the CPU time then.
        self._seen: tuple[object, float, float] = (None, 0.0, 0.0)
        self._stacks: list[str] = []  # of the interruptions of this call
        self._results: _CallQueue | None = None
        self._thread = WatchedThread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        self._loop.run_forever()
        self._loop.close()

    async def run[T](self, function: Callable[..., T], *args: Any, watched: WatchedWork | None = None) -> T:
        """Call a function in the thread. Raises the function's exceptions, and BlockedError."""
        future: asyncio.Future[T] = self._future()

        def work() -> None:
            try:
                result = self._timed(watched, function, *args)
            except BaseException as raised:
                self._end(future, None, _ordinary(raised))
            else:
                self._end(future, result, None)

        self._calls.call(work)
        return await future

    def post(self, function: Callable[[], object]) -> None:
        """Call a function in the thread without waiting for it, and ignore its outcome."""

        def work() -> None:
            with suppress(BaseException):
                self._timed(None, function)

        self._calls.call(work)

    def _timed[T](self, watched: WatchedWork | None, function: Callable[..., T], *args: Any) -> T:
        survived = watched.survived_interruptions if watched else 0
        with self._lock:
            self._call = monotonic(), watched
        try:
            return function(*args)
        finally:
            with self._lock:
                self._call, stacks, self._stacks = None, self._stacks, []
            if stacks:
                with suppress(Interrupted):
                    time.sleep(0.1)  # a late exception must arrive here, not in the next call
                # Also if the function has returned: a task of the workflow may have caught the interruption.
                if watched is None or len(stacks) > watched.survived_interruptions - survived:
                    raise BlockedError(stacks[-1])

    def interrupt_after(self, busy: float, waiting: float) -> str:
        """Interrupt the current call if it has made no progress in `busy` seconds of CPU time, or `waiting` seconds.

        Return its stack if it was interrupted. Both times count from the first time that this method sees the call,
        because reading them for each call would cost more than most calls.
        """
        with self._lock:
            if self._call is None or (ident := self._thread.ident) is None:
                return ""
            now = monotonic()
            cpu = _cpu_seconds(ident)
            start, watched = self._call
            state = (start, watched.progress if watched else 0, len(self._stacks))
            if self._seen[0] != state:
                self._seen = state, now, cpu
            if cpu - self._seen[2] <= busy and now - self._seen[1] <= waiting:
                return ""
            frames = traceback.extract_stack(sys._current_frames()[ident], _FRAMES)
            of_team = [frame for frame in frames if not is_own_file(frame.filename)]
            self._stacks.append("".join(traceback.format_list(of_team or frames)))
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(ident), ctypes.py_object(Interrupted))
            return self._stacks[-1]

    def start[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Future[T]:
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

        def stop(finished: asyncio.Future[T]) -> None:
            if finished.cancelled():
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


def _cpu_seconds(thread_id: int) -> float:
    """Return the CPU time of a thread; that of the process where Python cannot read it, as on macOS."""
    if hasattr(time, "pthread_getcpuclockid"):
        return time.clock_gettime(time.pthread_getcpuclockid(thread_id))
    return time.process_time()


def _ordinary(error: BaseException) -> BaseException:
    """Return the exception, or a RuntimeError for types that would end the executor's loop."""
    if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit | StopIteration | Interrupted):
        return RuntimeError(f"it raised {type(error).__name__}")
    return error
