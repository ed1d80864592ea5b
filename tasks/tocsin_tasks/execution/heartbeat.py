"""Renew the leases of all attempts in progress, and receive cancel requests and lost leases.

Every `heartbeat_interval` one statement per shard, on a separate connection. A run that is missing in its result is
lost: its attempt is stopped immediately. While the shard cannot be reached, an attempt is stopped when its lease has
expired on the monotonic clock, measured from before the statement that granted it was sent: so this worker stops
before another one starts.

Before each heartbeat the worker reads from the shard where its partitions are; leases of partitions that arrived from
another shard are renewed immediately.

An activity with a short `heartbeat` has a correspondingly short lease, which is renewed more often: so its next
attempt begins soon after the worker's death.

Cancel requests are guaranteed to arrive with the heartbeat. A notification with the run ID makes it faster
(`notifications`): such a run gets an extra heartbeat immediately.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, parse_run_id
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin_tasks.execution import metrics
from tocsin_tasks.execution.attempts import Attempt, Attempts, Stop
from tocsin_tasks.execution.run_store import RunStore

logger = logging.getLogger(__name__)
HINTS = 1000  # maximum runs from NOTIFY that get an extra heartbeat; others wait for the regular one
LOOK_SECONDS = 0.5  # interval between checks for expired leases


class Heartbeat:
    """Heartbeats of one group of slots on one shard."""

    def __init__(self, attempts: Attempts, store: RunStore, settings: Settings) -> None:
        self._attempts = attempts
        self.store = store
        self._span: frozenset[int] | None = None
        self._lease = settings.run_lease
        self._interval = settings.heartbeat_interval
        self._hints: set[RunKey] = set()
        self._wake = asyncio.Event()

    async def beat_forever(self) -> None:
        """Send heartbeats until cancelled, earlier for runs from NOTIFY."""
        due = clock.monotonic() + self._interval
        await self.store.refresh_locations()
        while True:
            with suppress(TimeoutError):
                wait = min(LOOK_SECONDS, self._interval / 4)
                async with asyncio.timeout(wait):
                    await self._wake.wait()
            self._wake.clear()
            expire(self._attempts.all(), clock.monotonic())
            if self._partitions_changed():
                due = clock.monotonic()  # new partitions were last renewed in another shard
            if clock.monotonic() >= due:
                due = clock.monotonic() + self._interval
                self._hints.clear()
                await self.store.refresh_locations()
                if not await self.beat(self._attempts_here()):
                    due = clock.monotonic()  # try again at the next check
            elif early := self._early():
                self._hints.clear()
                await self.beat(early)

    async def beat(self, held: Sequence[Attempt]) -> bool:
        """Renew the leases of these attempts; return False when it should be tried again soon.

        That is when the shard could not be reached, or some of their partitions are being moved.
        """
        total = len(held)
        held = [attempt for attempt in held if not self.store.is_moving(attempt.key.partition)]
        if not held:
            return total == 0
        sent = clock.monotonic()
        requested = [attempt.claimed.lease for attempt in held]
        lease = timedelta(seconds=self._lease)
        try:
            alive, moved = await self.store.renew(requested, lease=lease)
        except PartitionMovedError:
            await self.store.refresh_locations()
            return False
        except ShardUnavailableError:
            return False
        except Exception:
            logger.exception("heartbeat_failed shard=%s", self.store.shard.name)
            return False
        metrics.renewed(len(alive), sum(a.key not in alive and a.key.partition not in moved for a in held))
        for attempt in held:
            match alive.get(attempt.key):
                case None if attempt.key.partition in moved:
                    continue  # another shard's heartbeat renews it
                case None:
                    # An attempt that has ended meanwhile is not affected.
                    attempt.stop(Stop.LOST)
                case cancel:
                    attempt.lease_end = sent + min(self._lease, attempt.lease)
                    if cancel:
                        attempt.stop(Stop.CANCELLED)
        return len(held) == total

    def cancel_notified(self, text: str) -> None:
        """Handle a notification that a run was cancelled."""
        key = parse_run_id(text)
        if key is not None and self._attempts.get(key) is not None and len(self._hints) < HINTS:
            self._hints.add(key)
            self._wake.set()

    def _early(self) -> list[Attempt]:
        """Return the attempts from NOTIFY, and those with short leases of which a third has passed."""
        now = clock.monotonic()
        return [
            attempt
            for attempt in self._attempts.all()
            if (
                attempt.key in self._hints
                or (attempt.lease < self._lease and attempt.lease_end - now < attempt.lease * 2 / 3)
            )
            and self.store.has(attempt.key.partition)
        ]

    def _attempts_here(self) -> list[Attempt]:
        return [attempt for attempt in self._attempts.all() if self.store.has(attempt.key.partition)]

    def _partitions_changed(self) -> bool:
        """Return whether the shard's partitions have changed since the last call."""
        before = self._span
        self._span = self.store.partitions()
        return before is not None and before != self._span


def expire(attempts: Sequence[Attempt], now: float) -> None:
    """Stop the attempts whose lease has expired by this process's own clock."""
    for attempt in attempts:
        if now > attempt.lease_end:
            attempt.stop(Stop.LOST)
