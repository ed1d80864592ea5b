"""Changes to anyio, which apply only while a workflow's loop runs.

A cancel scope keeps its children in a set, ordered by their addresses, but a workflow must cancel them in one order.
Stored histories have the order of a walk through the scopes, and no public interface shows how scopes are nested.
"""

from __future__ import annotations

import logging
from asyncio import events
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

from tocsin.library_versions import LibraryError, check_library

log = logging.getLogger(__name__)


class _Scopes(set[Any]):
    """Children of a cancel scope in the order of their tasks; each task has at most one."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=lambda scope: hash(scope._host_task)))


@cache
def adapt(loop_class: type[Any]) -> type | None:
    """Prepare anyio for loops of this class, or make these loops refuse it. Return the class of its cancel scopes."""
    try:
        module = import_module("anyio._backends._asyncio")
        scope_class: type = module.CancelScope
        _refuse_threads(module.backend_class, loop_class)
    except (ImportError, AttributeError) as error:  # workflows that do not use anyio must still run
        log.warning(
            "anyio_not_adapted: workflows cannot use the cancel scopes of this version of anyio: %s", error
        )
        return None
    scope = scope_class()
    names = ("_deliver_cancellation", "_child_scopes", "_host_task")
    try:
        check_library("anyio", has_private_names=all(hasattr(scope, name) for name in names))
    except LibraryError as error:
        _refuse_scopes(scope_class, loop_class, str(error))
    else:
        _order_cancellations(scope_class, loop_class)
    return scope_class


def _refuse_threads(backend: Any, loop_class: type[Any]) -> None:
    """Raise RuntimeError in `anyio.to_thread`, whose result could never reach the loop."""
    original = backend.run_sync_in_worker_thread

    def run_in_thread(*args: Any, **kwargs: Any) -> Any:
        if isinstance(events._get_running_loop(), loop_class):
            raise RuntimeError("a workflow cannot run a function in a thread: make it async, or an activity")
        return original(*args, **kwargs)

    backend.run_sync_in_worker_thread = run_in_thread


def _refuse_scopes(scope_class: Any, loop_class: type[Any], reason: str) -> None:
    """Mark the loop instead of raising an exception, which would fail the workflow or be caught by its code."""
    enter = scope_class.__enter__

    def enter_scope(scope: Any) -> Any:
        if isinstance(loop := events._get_running_loop(), loop_class):
            loop.refusal = reason
        return enter(scope)

    scope_class.__enter__ = enter_scope


def _order_cancellations(scope_class: Any, loop_class: type[Any]) -> None:
    """Make anyio cancel tasks in the order of their creation."""
    deliver = scope_class._deliver_cancellation

    def deliver_cancellation(scope: Any, *origin: Any) -> Any:
        if isinstance(events._get_running_loop(), loop_class) and len(scope._child_scopes) > 1:
            scope._child_scopes = _Scopes(scope._child_scopes)
        return deliver(scope, *origin)

    scope_class._deliver_cancellation = deliver_cancellation
