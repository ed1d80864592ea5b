"""Context of a running activity: its attempt, heartbeats, stream, and messages to other workflows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

from tocsin.workflows.errors import OutsideError, PermanentError


class ActivityCancelled(BaseException):
    """Cancellation of an activity whose result is no longer needed.

    Not an Exception, so that code which catches all exceptions still ends.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ActivityInfo:
    """Attempt of an activity, seen from its own code."""

    run_id: str  # idempotency key: the same for all attempts of this work, and for no other work
    attempt: int  # starts at 1
    details: Any = None  # from the last heartbeat of the previous attempt
    name: str = ""  # name of the activity
    workflow_id: str = ""
    context: Mapping[str, str] = field(default_factory=dict, hash=False)  # from the start of the workflow


class Messenger(Protocol):
    """Connection to the other workflows of a team."""

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Send a signal. Raises PermanentError if there is no such workflow or it has ended."""
        ...

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Ask a workflow to end. Raises as `signal`."""
        ...

    def has_started(self, run_id: str) -> bool:
        """Wait until a child has its ID; return False if it has ended without one."""
        ...


class NoMessenger:
    """Messenger of an activity that is tested without a workflow."""

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Raise PermanentError."""
        raise PermanentError(f"no workflow {workflow_id}: add activities={{'tocsin.signal': …}} to the test")

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Raise PermanentError."""
        raise PermanentError(f"no workflow {workflow_id}: add activities={{'tocsin.cancel': …}} to the test")

    def has_started(self, run_id: str) -> bool:
        """Return False."""
        return False


@dataclass(frozen=True, slots=True)
class ActivityContext:
    """Data and functions for the code of a running activity."""

    info: ActivityInfo
    beat: Callable[[Any], None]  # receives the details of heartbeats
    messenger: Messenger = field(default_factory=NoMessenger)
    emit: Callable[[Any, int], None] = lambda value, size: None  # receives JSON values with their sizes
    child: str = ""  # run ID, in the activities of a child's handle
    step_prefix: str = ""  # of the keys of `activity.once` in tests, where run IDs repeat
    variants: Sequence[str] = ()  # see `identity`
    step_names: set[str] = field(default_factory=set)  # of the steps that this attempt has begun
    is_needed: Callable[[], Future[bool]] | None = (
        None  # asks whether the workflow still waits for the activity
    )


running: ContextVar[ActivityContext] = ContextVar("tocsin_activity")


def current(name: str) -> ActivityContext:
    """Return the context of the running activity. Raises OutsideError outside of activities."""
    try:
        return running.get()
    except LookupError:
        raise OutsideError(
            f"{name} is only available in activities: call it in a function with @activity"
        ) from None
