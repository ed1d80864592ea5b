"""Hooks around activities: generator functions that each attempt enters in its own thread or task."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from tocsin.workflows.activity_context import ActivityInfo

Hook = Callable[[ActivityInfo], Iterator[None]]
registered: dict[str, Hook] = {}  # by name, so that a reloaded module replaces its hooks


def register(hook: Hook) -> None:
    """Add a hook inside the earlier ones. Raises TypeError."""
    if not (inspect.isgeneratorfunction(hook) and inspect.signature(hook).parameters):
        raise TypeError(
            f"hook {getattr(hook, '__name__', hook)} is not a generator function with a parameter: "
            "write `def hook(info): …; yield; …`"
            " without async and without @contextmanager"
        )
    registered[f"{hook.__module__}.{hook.__qualname__}"] = hook


@contextmanager
def entered(info: ActivityInfo) -> Iterator[None]:
    """Run the body inside all hooks. A hook can replace an exception, but not suppress it: there is no result."""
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
