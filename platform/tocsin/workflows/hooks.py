"""Hooks around activities: generator functions that each attempt enters in its own thread or task."""

from __future__ import annotations

import asyncio
import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any

from tocsin.workflows.activity_context import ActivityInfo

Hook = Callable[[ActivityInfo], Iterator[None]]
Scope = Callable[[], AbstractContextManager[None]]
registered: dict[str, Hook] = {}  # by name, so that a reloaded module replaces its hooks


def register(hook: Hook) -> None:
    """Add a hook inside the earlier ones. Raises TypeError."""
    if not (
        inspect.isgeneratorfunction(hook)
        and inspect.signature(hook, annotation_format=Format.FORWARDREF).parameters
    ):
        raise TypeError(
            f"hook {getattr(hook, '__name__', hook)} is not a generator function with a parameter: "
            "write `def hook(info): …; yield; …`"
            " without async and without @contextmanager"
        )
    registered[f"{hook.__module__}.{hook.__qualname__}"] = hook


def entered(info: ActivityInfo) -> AbstractContextManager[None]:
    """Run the body inside all hooks. A hook can replace an exception, but not suppress it: there is no result."""
    return _inside_hooks(info) if registered else nullcontext()


@contextmanager
def _inside_hooks(info: ActivityInfo) -> Iterator[None]:
    with ExitStack() as stack:
        for hook in list(registered.values()):
            stack.enter_context(_not_suppressing(hook, info))
        yield


@contextmanager
def _not_suppressing(hook: Hook, info: ActivityInfo) -> Iterator[None]:
    raised = None
    try:
        with contextmanager(hook)(info):
            try:
                yield
            except BaseException as error:
                raised = error
                raise
    except RuntimeError as error:
        if error is raised or not str(error).startswith("generator didn't"):  # contextlib's text
            raise
        raise RuntimeError(f"hook {hook.__name__} must yield exactly once, on every path") from None
    if raised is not None:
        raise raised


def surrounded(function: Callable[..., Any], scope: Scope) -> Callable[..., Awaitable[Any]]:
    """Return an async function that calls this one inside the scope, in a thread unless it is async."""

    async def call(*args: Any, **kwargs: Any) -> Any:
        if not inspect.iscoroutinefunction(function):
            return await _ThreadedCall(partial(function, *args, **kwargs), scope).run()
        with scope():
            return await function(*args, **kwargs)

    return call


class _ThreadedCall:
    """Call of a sync function, which may return an awaitable, as a decorator of an async function does.

    The thread then stays inside the scope while the loop awaits it with the thread's context variables.
    """

    def __init__(self, function: Callable[[], Any], scope: Scope) -> None:
        self._function = function
        self._scope = scope
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[Any] | None = None
        self._is_cancelled = False

    async def run(self) -> Any:
        try:
            return await asyncio.to_thread(self._call)
        except asyncio.CancelledError:
            self._is_cancelled = True
            if self._task is not None:
                self._task.cancel()
            raise

    def _call(self) -> Any:
        with self._scope():
            result = self._function()
            if inspect.isawaitable(result):
                result, error = asyncio.run_coroutine_threadsafe(self._await(result), self._loop).result()
                if error is not None:
                    raise error
            return result

    async def _await(self, awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
        """Return the result and the exception: a future does not transport `SystemExit`."""
        if self._is_cancelled:
            asyncio.ensure_future(awaitable).cancel()
            return None, asyncio.CancelledError()
        self._task = asyncio.current_task()
        try:
            return await awaitable, None
        except BaseException as error:
            return None, error
