"""Program that contains a worker, as the worker's activities need it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any


class Host:
    """Event loop and context variables of the task that creates this object."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._tasks: set[asyncio.Task[Any]] = set()

    def apply_context(self) -> None:
        """Set the program's context variables in the current task."""
        for variable, value in self._context.items():
            variable.set(value)

    async def call(
        self, function: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Await a function on the program's loop, with this task's context variables and cancellation."""

        async def tracked() -> Any:
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            try:
                return await function(*args, **kwargs)
            finally:
                self._tasks.remove(task)

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(tracked(), self.loop))

    def cancel_calls(self) -> None:
        """Cancel the functions that run; called on the program's loop."""
        for task in self._tasks:
            task.cancel()

    async def wait_for_calls(self) -> None:
        """Wait on the program's loop until all functions have ended, including the cleanup of cancelled ones."""
        if self._tasks:
            await asyncio.wait(self._tasks)


def is_async(function: Callable[..., Any]) -> bool:
    """Return whether a function is async, or a decorated async function."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))
