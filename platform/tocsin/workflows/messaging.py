"""Built-in activities that reach other workflows, and the start of a child with a handle.

The activities of a handle find their child by the field `child` of their request. Its number is not an argument,
because a repair may change it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from tocsin.workflows import messages
from tocsin.workflows.activity_context import current
from tocsin.workflows.children import ChildHandle
from tocsin.workflows.definitions import Activity, Caller, checked, new_activity, when_awaited
from tocsin.workflows.errors import PermanentError
from tocsin.workflows.values import data

_OPTIONS = {"timeout": "30s", "retry_policy": {"initial": "1s", "max": "1m"}, "max_attempts": 10}


def _signal(workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
    """Send a signal. The values are JSON."""
    current("a signal").messenger.signal(workflow_id, name, args, kwargs)


def _cancel(workflow_id: str, reason: str) -> None:
    """Request the cancellation of a workflow."""
    current("a request to cancel").messenger.cancel(workflow_id, reason)


def _has_started() -> bool:
    context = current("the start of a child")
    return context.messenger.has_started(context.child)


def _signal_child(name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
    # The child may have ended because of this signal, which a crash or a repair then sends again.
    with suppress(PermanentError):
        _signal(current("a signal").child, name, args, kwargs)


SIGNAL: Activity[..., None] = new_activity(_signal, "tocsin.signal", _OPTIONS)
CANCEL: Activity[..., None] = new_activity(_cancel, "tocsin.cancel", _OPTIONS)
_HAS_STARTED = new_activity(_has_started, "tocsin.start_child", _OPTIONS | {"max_attempts": None})
_SIGNAL_CHILD = new_activity(_signal_child, "tocsin.signal_child", _OPTIONS)


def send(caller: Caller, activity: Activity[..., Any], *args: Any, **fields: Any) -> Coroutine[Any, Any, Any]:
    """Request one of these activities; `fields` are added to its request."""
    values = caller.checked(data.pack, activity.function, args, {}) | fields
    caller.may_decide()
    return when_awaited(lambda: caller.activity(activity, values))


async def wait_for_start(caller: Caller, handle: ChildHandle[Any], seq: int) -> None:
    """Connect the handle of a requested child, and wait until the child has its ID. Raises ActivityError."""

    def signal(name: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Coroutine[Any, Any, None]:
        message = checked(messages.pack, name, args, kwargs)
        return send(caller, _SIGNAL_CHILD, message["name"], message["args"], message["kwargs"], child=seq)

    handle._send = signal
    try:
        while not await send(caller, _HAS_STARTED, child=seq):
            if handle.done():  # the refusal is the child's outcome, so that a repair starts the child again
                handle.result()
                break
    except asyncio.CancelledError:
        handle.cancel()
        await asyncio.wait([handle])
        raise
