"""Activities under test in a Django project: they use the test's thread, and so its connections and transaction."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any

from tocsin.transactions import outer_atomic_blocks
from tocsin.workflows.hooks import Scope
from tocsin.workflows.team_code.loading import uses_django


def call[R](function: Callable[[], R]) -> R:
    """Call a function in the thread that executes the caller's queries; without Django, in this thread."""
    if not (uses_django() and has_running_loop()):
        return function()
    from asgiref.sync import AsyncToSync, SyncToAsync

    # These are the threads of `sync_to_async`, which the caller cannot await because it is a sync function.
    if executor := getattr(AsyncToSync.executors, "current", None):
        result: R = executor.submit(copy_context().run, function).result()
        return result
    context = copy_context()
    return SyncToAsync.single_thread_executor.submit(lambda: context.run(_call_and_close, function)).result()


def has_running_loop() -> bool:
    """Return whether this thread is running an event loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _call_and_close[R](function: Callable[[], R]) -> R:
    from django.db import connections

    try:
        return function()
    finally:  # an open connection prevents the removal of the test database
        for connection in connections.all(initialized_only=True):
            if not connection.in_atomic_block:
                connection.close()


def complete[R](work: Awaitable[R]) -> R:
    """Await the work in another thread, while this one executes its calls of `sync_to_async`."""
    from asgiref.sync import async_to_sync
    from django.db import connections

    context = copy_context()  # asgiref would copy the activity's variables into the test's context
    depths = {
        connection.alias: len(connection.atomic_blocks)
        for connection in connections.all(initialized_only=True)
    }
    context.run(outer_atomic_blocks.set, depths)
    result: R = context.run(async_to_sync(_await, force_new_loop=True), work)
    return result


def surrounded(function: Callable[..., Any], scope: Scope) -> Callable[..., Awaitable[Any]]:
    """Return an async function that calls this sync one inside the scope, in the thread of `complete`."""
    from asgiref.sync import async_to_sync, sync_to_async

    def in_scope(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with scope():
            result = function(*args, **kwargs)
            return async_to_sync(_await)(result) if inspect.isawaitable(result) else result

    async def in_thread(*args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(in_scope)(args, kwargs)

    return in_thread


async def _await(work: Awaitable[Any]) -> Any:
    return await work
