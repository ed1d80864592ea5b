"""Attempts in progress in a worker process.

An attempt holds its slot from before its claim until its result is stored, so neither running attempts nor unwritten
results can pile up. An attempt with a deferred result lends its slot to others meanwhile, and so does a workflow task
while its history is read or written. Used only on the executor's loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Any
from uuid import UUID

from tocsin import clock
from tocsin.ids import RunKey
from tocsin.model.tasks.polling import LAST_POLL_SECONDS, POLL_SECONDS
from tocsin.model.tasks.task_kinds import ACTIVITY
from tocsin.store.attempts.records import Claimed, Result
from tocsin.store.secrets.reading import NO_SECRETS, Secrets
from tocsin.workflows.history.payload import Payload
from tocsin_tasks.execution.admission import Admission, Slot

logger = logging.getLogger(__name__)
# Maximum attempts waiting without a slot; each needs some kilobytes and a place in the heartbeat.
LENT_PER_SLOT = 20


class Stop(Enum):
    """Reason why an attempt is stopped on this worker."""

    CANCELLED = "cancelled"  # cancelled on request
    LOST = "lost"  # the lease is lost: another worker may execute the run
    DRAIN = "drain"  # this worker shuts down


def lease_seconds(claimed: Claimed, longest: float) -> float:
    """Return how long a lease of this run lasts; the statements of `store/runs` compute the same."""
    activity = claimed.task.get(ACTIVITY)
    return min(longest, float(activity.get("leaseSec", longest))) if activity else longest


@dataclass(slots=True, kw_only=True, eq=False)
class Attempt:
    """Attempt in progress. Times are on the monotonic clock."""

    claimed: Claimed
    deadline: float
    lease_end: float
    lease: float = inf  # maximum seconds of a renewal; short for activities with a heartbeat
    claimed_at: float = field(default_factory=clock.monotonic)
    called_at: float | None = None  # when its runner was called
    ended_at: float | None = None
    secret: bytes = b""  # source of the lease token; see `tocsin.security.callback_token`
    secrets: Secrets = NO_SECRETS  # secrets in the task; read before its runner is called
    task: asyncio.Task[None] | None = None
    begun: bool = False
    has_effects: bool = False  # its runner has begun work that another worker would repeat, not continue
    ends_by_itself: bool = False  # its runner watches `stopped` during a drain, and is not cancelled then
    slot: Slot = field(default_factory=lambda: Slot("", ""))
    slots: Attempts | None = None  # group that the attempt belongs to
    lent: bool = False  # whether its slot is lent to others
    stopped: Stop | None = None
    workflow_token: UUID | None = None  # of a local activity: the lease that covers it until it has a run
    # Of a local activity, whose workflow is in this process.
    arguments_payload: Payload | None = None
    result_payload: Payload | None = None
    details: Any = None  # details of an activity's last heartbeat
    result: Result | None = None  # set when it has ended and waits to be stored
    on_stored: Callable[[], None] | None = None  # called when the database has confirmed the runner's outcome
    on_removed: Callable[[], None] | None = None  # called when its result is stored or dropped
    is_result_refused: bool = False  # `result` reports that the database did not accept the real one
    key: RunKey = field(init=False)

    def __post_init__(self) -> None:
        self.key = self.claimed.lease.key

    @property
    def call_deadline(self) -> float:
        """Deadline of this claim's work; that of a poll can be before or after the attempt's deadline."""
        if self.claimed.poll_url is None:
            return self.deadline
        return min(self.claimed_at + POLL_SECONDS, max(self.deadline, self.claimed_at + LAST_POLL_SECONDS))

    @asynccontextmanager
    async def without_slot(self) -> AsyncIterator[None]:
        """Wait inside this block without holding a slot; afterwards the attempt gets the next free one."""
        slots = self.slots
        if slots is None or not slots.lend(self):
            yield
            return
        try:
            yield
        finally:
            slots.take_back(self)
        await slots.admission.wait_until_free()

    def set_connected(self) -> None:
        """Record that the attempt has a connection to its target; see `Admission.set_limit`."""
        if self.slots is not None:
            self.slots.admission.set_connected(self.slot)

    def stop(self, reason: Stop) -> None:
        """Stop the attempt; the first reason stays. An attempt that has ended is not changed."""
        if self.stopped is None and self.result is None:
            self.stopped = reason
            if reason is Stop.LOST:
                logger.warning("lease_lost run_id=%s: the attempt is stopped", self.key)
            # A task that has not begun would be cancelled before it could handle the reason.
            if self.task is not None and self.begun and not (reason is Stop.DRAIN and self.ends_by_itself):
                self.task.cancel()


class Attempts:
    """Attempts in progress by run, and their slots."""

    def __init__(self, admission: Admission) -> None:
        self.admission = admission
        self._lent = 0
        self._by_key: dict[RunKey, Attempt] = {}
        self._removed = asyncio.Event()

    def __len__(self) -> int:
        return len(self._by_key)

    def get(self, key: RunKey) -> Attempt | None:
        """Return the attempt of this run, if it is in progress here."""
        return self._by_key.get(key)

    def all(self) -> list[Attempt]:
        """Return a copy of the list, which stays unchanged while attempts begin and end."""
        return list(self._by_key.values())

    def add(self, attempt: Attempt) -> None:
        """Add an attempt that has its slot."""
        attempt.slots = self
        self._by_key[attempt.key] = attempt

    def remove(self, attempt: Attempt) -> None:
        """Remove an attempt and free its slot."""
        # This worker may have claimed a lost attempt again meanwhile.
        if self._by_key.get(attempt.key) is attempt:
            del self._by_key[attempt.key]
        if attempt.lent:
            self._lent -= 1
        else:
            self.admission.release(attempt.slot)
        if attempt.on_removed is not None:
            attempt.on_removed()
        self._removed.set()

    def lend(self, attempt: Attempt) -> bool:
        """Lend the slot of a waiting attempt to others; return False when too many are lent."""
        if attempt.lent or self._lent >= LENT_PER_SLOT * self.admission.slots:
            return False
        attempt.lent = True
        self._lent += 1
        self.admission.release(attempt.slot)
        return True

    def take_back(self, attempt: Attempt) -> None:
        """Count an attempt again that continues."""
        attempt.lent = False
        self._lent -= 1
        self.admission.take_back(attempt.slot)

    async def wait_empty(self) -> None:
        """Return when no attempt is in progress."""
        while self._by_key:
            self._removed.clear()
            await self._removed.wait()
