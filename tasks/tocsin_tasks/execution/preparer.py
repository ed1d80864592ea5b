"""Prepare the announced runs of one shard, and pass them to the claimer at their time.

The claim of a prepared run also fires its trigger, and decides whether the run may still start. Whatever goes wrong
before that, a node fires the trigger when its reservation expires. docs/internals/design.md has the rules.

Limits: MAX_BYTES for the prepared runs of a worker, MAX_ANNOUNCEMENTS for each shard.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from math import inf

import psycopg

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.tasks.task_kinds import admission_target
from tocsin.security.callback_token import lease_token, new_secrets
from tocsin.store.attempts.overflow import Line
from tocsin.store.attempts.records import Lease
from tocsin.store.attempts.reservations import Reservation, Scope
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin_tasks.execution.admission import Admission
from tocsin_tasks.execution.attempts import Preparation
from tocsin_tasks.execution.dispatcher import Dispatcher
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.messages.strategy import Delivery

logger = logging.getLogger(__name__)
MAX_BYTES = 300_000_000
RUN_BYTES, TASK_COPIES = 5500, 5  # estimate of a prepared run: fixed bytes, and multiples of its task's text
MAX_ANNOUNCEMENTS = 1000
FIRST_DELAY, DELAY_PER_RUN = 1.0, 0.0005  # seconds for which a reservation outlasts its due time
_QUEUES = 4  # a queue with few runs gets at least this fraction of the starts
_BATCH = 64  # fewest runs in one statement, if that many are announced
_GIVE_BACK_BATCH = 2000
_EXPIRED_SECONDS = 1.0  # after the end of its reservation, a node has fired a run
WARM_UP_SECONDS = 0.45  # before an instant, connections are opened and the database's clock is read again
_EXPECTED_ERRORS = (ShardUnavailableError, PartitionMovedError)
_STORE_ERRORS = (*_EXPECTED_ERRORS, psycopg.Error)


class Capacity:
    """Memory and pace of a worker's prepared runs, shared by its shards."""

    def __init__(self) -> None:
        self.free_bytes = MAX_BYTES
        self._counts: dict[float, Counter[str]] = {}  # by instant and queue

    def next_delay(self, instant: float, queue: str) -> float:
        """Return the seconds after this instant by which the worker will have started one more run."""
        if (counts := self._counts.get(instant)) is None:
            self._counts = {at: queues for at, queues in self._counts.items() if at > instant - 600}
            counts = self._counts[instant] = Counter()
        counts[queue] += 1
        return FIRST_DELAY + DELAY_PER_RUN * min(counts.total(), _QUEUES * counts[queue])


class Preparer:
    """Loops that prepare the runs of one shard and wait for their time. Used on the executor's loop."""

    def __init__(
        self,
        capacity: Capacity,
        dispatcher: Dispatcher,
        store: RunStore,
        admission: Admission,
        *,
        scope: Scope,
        on_due: Callable[[], None],
    ) -> None:
        self._scope, self._admission = scope, admission
        self._capacity, self._dispatcher, self._store, self._on_due = capacity, dispatcher, store, on_due
        self._announcements: deque[Delivery] = deque(maxlen=MAX_ANNOUNCEMENTS)
        self._coming: dict[float, list[Delivery]] = {}  # by instant
        self._due: list[tuple[float, int, Delivery]] = []  # heap by the monotonic end of the reservation
        self._order = count()
        self._announced, self._prepared = asyncio.Event(), asyncio.Event()
        self._is_cordoned = False

    @property
    def due(self) -> int:
        """Return the number of prepared runs whose time has come."""
        return len(self._due)

    def add(self, announcement: Delivery) -> None:
        """Add a message that announces runs of this shard."""
        self._announcements.append(announcement)
        self._announced.set()

    def take(self, limit: int) -> list[Delivery]:
        """Remove and return up to `limit` runs whose time has come, the most urgent first.

        Runs whose reservation has ended are dropped, because a node sends them to the workers.
        """
        taken: list[Delivery] = []
        now = clock.monotonic()
        while self._due and len(taken) < limit:
            *_, run = heapq.heappop(self._due)
            assert run.reservation is not None
            self._capacity.free_bytes += _size(run.reservation)
            if now < run.preparation.expires_at:
                taken.append(run)
        return taken

    def cordon(self, cordoned: bool) -> None:
        """Give back the prepared runs and prepare no more, or resume."""
        self._is_cordoned = cordoned
        self._announced.set()

    async def prepare_forever(self) -> None:
        """Prepare announced runs until cancelled."""
        while True:
            await self._announced.wait()
            self._announced.clear()
            while self._announcements and not self._is_cordoned and self._capacity.free_bytes > 0:
                try:
                    await self._prepare(self._next_batch())
                except _EXPECTED_ERRORS:
                    break
                except Exception:
                    logger.exception("preparation_failed shard=%s", self._store.shard.name)
            self._announcements.clear()
            if self._is_cordoned:
                await self.give_back()

    def _next_batch(self) -> dict[RunKey, Delivery]:
        """Return the next announced runs, each with its message."""
        batch: dict[RunKey, Delivery] = {}
        while self._announcements and len(batch) < _BATCH:
            announcement = self._announcements.popleft()
            batch |= dict.fromkeys(announcement.announced, announcement)
        return batch

    async def _prepare(self, batch: dict[RunKey, Delivery]) -> None:
        secrets = dict(zip(batch, new_secrets(len(batch)), strict=True))
        reservations = await self._store.reserve(
            [Lease(key=key, attempt=1, token=lease_token(secret)) for key, secret in secrets.items()],
            [self._capacity.next_delay(message.not_before, message.queue) for message in batch.values()],
            self._scope,
        )
        runs = []
        for reservation in reservations:
            claimed = reservation.claimed
            key = claimed.lease.key
            run = Delivery(
                message=Notification.of(batch[key].queue),
                key=key,
                attempt=1,
                kind=next(iter(claimed.task), ""),
                target=admission_target(claimed.task, claimed.job_name),
                secret=secrets[key],
                reservation=reservation,
                preparation=Preparation(),
            )
            runs.append(run)
            self._capacity.free_bytes -= _size(reservation)
            self._coming.setdefault(reservation.not_before, []).append(run)
        self._prepared.set()
        for run, reservation in zip(runs, reservations, strict=True):
            if preparation := run.preparation:  # otherwise its time has come, and its reservation has ended
                await self._dispatcher.prepare(reservation.claimed, run.secret, preparation)

    async def release_forever(self) -> None:
        """Pass prepared runs on when the database's clock reaches their instant, until cancelled."""
        while True:
            instant = min(self._coming, default=inf)
            seconds = await self._seconds_until(instant) if self._coming else inf
            if seconds > 1.1 * WARM_UP_SECONDS:
                await self._wait_for_earlier(instant, seconds - WARM_UP_SECONDS)
            else:
                await self._release(instant, clock.monotonic() + seconds)

    async def _release(self, instant: float, due_at: float) -> None:
        """Warm up until the monotonic time of an instant, and then make its runs due."""
        runs = self._first_admitted(self._coming.get(instant, []))
        prepared = [(run.reservation.claimed, run.preparation) for run in runs if run.reservation]
        warming_up = asyncio.create_task(self._dispatcher.warm_up(prepared))
        try:
            await asyncio.sleep(due_at - clock.monotonic())
        finally:
            warming_up.cancel()
        now = clock.monotonic()
        for run in self._coming.pop(instant, ()):
            assert run.reservation is not None
            run.preparation.due_at = now
            expires_at = now + run.reservation.expires_at.timestamp() - instant
            run.preparation.expires_at = expires_at + _EXPIRED_SECONDS
            heapq.heappush(self._due, (expires_at, next(self._order), run))
        self._on_due()

    def _first_admitted(self, runs: list[Delivery]) -> list[Delivery]:
        """Return the runs that would begin immediately, if their time were now."""
        admitted, slots = [], []
        for run in runs[: self._admission.free]:
            if slot := self._admission.admit(Line(run.queue, run.kind, run.target)):
                admitted.append(run)
                slots.append(slot)
        for slot in slots:
            self._admission.release(slot)
        return admitted

    async def _seconds_until(self, instant: float) -> float:
        try:
            return instant - await self._store.database_time()
        except _STORE_ERRORS:
            return instant - clock.now().timestamp()  # the claim compares with the database's clock again

    async def _wait_for_earlier(self, instant: float, seconds: float) -> None:
        """Wait for these seconds, or until runs of an earlier instant are prepared."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == inf else seconds):
                while min(self._coming, default=inf) >= instant:
                    self._prepared.clear()
                    await self._prepared.wait()

    async def give_back(self) -> None:
        """End all reservations, so that other workers start these runs on time."""
        runs = [run for coming in self._coming.values() for run in coming] + [run for *_, run in self._due]
        self._coming.clear()
        self._due.clear()
        reservations = [run.reservation for run in runs if run.reservation]
        self._capacity.free_bytes += sum(map(_size, reservations))
        with suppress(*_STORE_ERRORS):
            for first in range(0, len(reservations), _GIVE_BACK_BATCH):
                await self._store.give_back(reservations[first : first + _GIVE_BACK_BATCH])


def _size(reservation: Reservation) -> int:
    return RUN_BYTES + TASK_COPIES * reservation.size
