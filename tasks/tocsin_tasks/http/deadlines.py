"""Deadlines of many calls with few timers: the attempts of one claim usually have the same deadline.

`asyncio.timeout` starts and cancels a timer for each call, which costs a twentieth of a worker's CPU time.
"""

from __future__ import annotations

import asyncio
from types import TracebackType

from tocsin import clock


class Deadlines:
    """Timers by deadline; used on one event loop."""

    def __init__(self) -> None:
        self._timers: dict[float, _Timer] = {}

    def __len__(self) -> int:
        """Return the number of running timers."""
        return len(self._timers)

    def until(self, deadline: float) -> _Timer:
        """Return a context manager that raises TimeoutError in the current task at this monotonic time."""
        timer = self._timers.get(deadline)
        if timer is None:
            timer = self._timers[deadline] = _Timer(deadline, self._timers)
        return timer


class _Timer:
    """Timer that cancels the tasks inside its block. It ends when it expires, or when the last task leaves."""

    def __init__(self, deadline: float, timers: dict[float, _Timer]) -> None:
        self._deadline = deadline
        self._timers = timers
        self._tasks: dict[asyncio.Task[object], int] = {}  # with their earlier cancellation requests
        self._has_expired = False
        self._handle = asyncio.get_running_loop().call_later(deadline - clock.monotonic(), self._expire)

    def __enter__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks[task] = task.cancelling()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        earlier_requests = self._tasks.pop(task)
        if self._has_expired:
            if task.uncancel() <= earlier_requests and kind is asyncio.CancelledError:
                raise TimeoutError from error
        elif not self._tasks:
            self._handle.cancel()
            del self._timers[self._deadline]

    def _expire(self) -> None:
        self._has_expired = True
        del self._timers[self._deadline]
        for task in self._tasks:
            task.cancel()
