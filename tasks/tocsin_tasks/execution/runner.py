"""Interface between the executor and the code for one kind of task."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine, Sequence
from typing import Any

from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    Outcome,
)


class Runner(ABC):
    """Runner of one kind of task, shared by all attempts of a process and used on the executor's loop.

    `resumable`: what it started outlives this worker, and another worker resumes the same attempt.
    Otherwise a stopped worker costs the attempt, unless the runner has reset `Attempt.has_effects`.
    """

    resumable = False

    @abstractmethod
    async def run(self, attempt: Attempt) -> Outcome:
        """Execute an attempt to its end, within `attempt.deadline`. Raises nothing but cancellation."""

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the coroutines that run until the worker ends."""
        return ()

    def hosts_down(self) -> list[str]:
        """Return the hosts that do not respond; any thread."""
        return []

    def problems(self) -> list[str]:
        """Return what the worker needs for these tasks and does not have; any thread."""
        return []

    async def close(self) -> None:  # noqa: B027  # not every runner has resources
        """Release all resources. Called once, when no attempt is in progress."""
