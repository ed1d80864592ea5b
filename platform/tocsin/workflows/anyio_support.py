"""Changes to anyio that apply only while a workflow's loop runs. anyio has no hooks for them.

- A cancel scope keeps its children in a set, ordered by their addresses. A workflow must cancel them in one order.
- A cancelled scope repeats its cancellation in every iteration of the loop until its tasks have ended. If one of them
  waits for an activity, only the next input can end it.
- A thread could not pass its result to the loop, so the workflow would wait forever.
"""

from __future__ import annotations

import logging
from asyncio import events
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

log = logging.getLogger(__name__)
MAX_CANCEL_ROUNDS = 1000  # of one scope after one input


class _Scopes(set[Any]):
    """Children of a cancel scope in the order of their tasks; each task has at most one."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=lambda scope: hash(scope._host_task)))


@cache
def adapt(loop_class: type[Any]) -> None:
    """Adapt anyio to loops of this class."""
    try:
        backend = import_module("anyio._backends._asyncio")
        deliver = backend.CancelScope._deliver_cancellation
        run_in_thread = backend.AsyncIOBackend.run_sync_in_worker_thread
    except (ImportError, AttributeError) as error:  # workflows that do not use anyio must still run
        log.warning(
            "anyio_not_adapted: workflows cannot use the cancel scopes of this version of anyio: %s", error
        )
        return

    def deliver_cancellation(scope: Any, *origin: Any) -> Any:
        loop: Any = events._get_running_loop()
        if isinstance(loop, loop_class):
            loop.cancel_rounds[scope] = rounds = loop.cancel_rounds.get(scope, 0) + 1
            if rounds > MAX_CANCEL_ROUNDS and scope.cancel_called:
                loop.postponed.append(events.Handle(deliver_cancellation, (scope, *origin), loop))
                return True
            if len(getattr(scope, "_child_scopes", ())) > 1:
                scope._child_scopes = _Scopes(scope._child_scopes)
        return deliver(scope, *origin)

    def run_sync_in_worker_thread(function: Any, *args: Any, **options: Any) -> Any:
        if isinstance(events._get_running_loop(), loop_class):
            raise RuntimeError("a workflow cannot run a function in a thread: make it async, or an activity")
        return run_in_thread(function, *args, **options)

    backend.CancelScope._deliver_cancellation = deliver_cancellation
    backend.AsyncIOBackend.run_sync_in_worker_thread = staticmethod(run_sync_in_worker_thread)
