"""Interface between the executor and the code for one kind of task."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine, Sequence
from typing import Any

from tocsin.store.attempts.records import Claimed
from tocsin.store.secrets.reading import Secrets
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

    def prepare(self, claimed: Claimed, secret: bytes, secrets: Secrets) -> Any:
        """Do before a run's time what has no effects; `run` gets the result as `attempt.preparation.work`."""
        return None

    async def warm_up(self, works: Sequence[Any]) -> None:  # noqa: B027  # not every runner has connections
        """Open what these results of `prepare` will need in a moment. Is cancelled at their time."""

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
