"""Threads of activities, and the connections that Django keeps in each of them.

A connection is closed when the activity that opened it ends, as Celery does after each task. So the next activity
never finds a connection that the server has closed, and idle threads hold none.
"""

from __future__ import annotations

import os
import sys
import threading
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any

from tocsin.workflows.team_code.loading import uses_django

MAX_STUCK = 1000  # threads that may still run after their attempts have ended


class ActivityThreads(ThreadPoolExecutor):
    """Pool for sync activities and for `asyncio.to_thread` in async ones, which requires this base class.

    A thread starts whenever none is idle, so new threads replace stuck ones. They are daemons, unlike those of the
    base class: a stuck one must not prevent the end of the worker.
    """

    def __init__(self, slots: int) -> None:
        super().__init__()
        self._size = slots + MAX_STUCK
        self._started = 0
        self._busy = 0
        self._lock = threading.Lock()
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()

    @property
    def is_full(self) -> bool:
        """Whether another call would have to wait for a thread."""
        return self._busy >= self._size

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Call a function in a thread, and close the connections that it has opened."""
        future: Future[T] = Future()
        with self._lock:
            if self._started <= self._busy and not self.is_full:
                threading.Thread(target=self._serve, name=f"activities_{self._started}", daemon=True).start()
                self._started += 1
            self._busy += 1
        self._calls.put((future, partial(function, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End each thread after its call, without waiting."""
        for _ in range(self._started):
            self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            self._call(*call)
            del call  # it has the arguments and the result
            close_connections()
            with self._lock:
                self._busy -= 1

    @staticmethod
    def _call(future: Future[Any], function: Callable[[], Any]) -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as error:
                future.set_exception(error)


def close_connections() -> None:
    """Close Django's connections of this thread to databases and caches."""
    if uses_django():
        from django.core.cache import caches
        from django.db import connections

        for handler in (connections, caches):
            for connection in handler.all(initialized_only=True):
                with suppress(Exception):  # a broken connection must not replace the activity's outcome
                    connection.close()


@asynccontextmanager
async def own_django_thread() -> AsyncIterator[None]:
    """Give the async queries inside a thread of their own, as Django does for a request, and close its connections.

    Otherwise all async activities would share one thread and one connection.
    """
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync_to_async(close_connections)()


@contextmanager
def ending_forks() -> Iterator[None]:
    """End a process that was forked inside the block when it leaves the block, as if that were the whole program.

    Otherwise the process would run the worker's code, on the connections of the worker.
    """
    pid = os.getpid()
    code = 0
    try:
        yield
    except BaseException as error:
        if isinstance(error, SystemExit) and isinstance(error.code, int | None):
            code = error.code or 0
        elif os.getpid() != pid:
            code = 1
            traceback.print_exception(error)
        raise
    finally:
        if os.getpid() != pid:
            with suppress(OSError, ValueError):
                sys.stdout.flush()
            os._exit(code)
