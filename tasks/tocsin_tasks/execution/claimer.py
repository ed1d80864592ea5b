"""Claim the runs of received messages from one shard, and start their attempts.

Each statement claims the runs that gathered during the previous one, up to `claim_batch`. A message is acked when its
claim is committed or lost, never before. While the shard cannot be reached, its messages wait `message_hold` and then
go back to the broker, so that they do not block the prefetch window for other shards. Messages whose partition has
moved go to the claimer of the new shard (`run_store`). Announced runs join the messages at their time (`preparer`).

Limits: the prefetch count bounds the messages waiting here, the slots bound the attempts.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from tocsin import clock
from tocsin.config.queues import own_kind, parse_queue
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.tasks.task_kinds import ACTIVITY, WORKFLOW
from tocsin.security.callback_token import new_secrets
from tocsin.store.attempts.records import Claimed, Lease
from tocsin.store.attempts.reservations import Scope
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin_tasks.execution import metrics
from tocsin_tasks.execution.attempts import Attempt, lease_seconds
from tocsin_tasks.execution.context import GroupContext
from tocsin_tasks.execution.dispatcher import Dispatcher
from tocsin_tasks.execution.outcome import within_total
from tocsin_tasks.execution.preparer import Capacity, Preparer
from tocsin_tasks.execution.run_store import REFRESH_SECONDS, RunStore
from tocsin_tasks.execution.throttle import Throttle
from tocsin_tasks.messages.acknowledgements import Verdict
from tocsin_tasks.messages.strategy import Delivery

logger = logging.getLogger(__name__)
CLAIM_SECONDS = 0.01  # minimum time between the starts of two claims
BACKLOG = 100  # messages
STARTS_PER_ITERATION = 32  # of the event loop


class Claimer:
    """Loop that claims the runs of one shard and starts their attempts."""

    def __init__(
        self, group: GroupContext, dispatcher: Dispatcher, store: RunStore, capacity: Capacity
    ) -> None:
        self._group, self._dispatcher, self._store = group, dispatcher, store
        self._acks, self._observer = group.worker.acks, group.worker.observer
        self._attempts, self._counters = group.attempts, self._observer.counters
        self._lease_seconds = group.settings.run_lease
        self._batch, self._hold = group.settings.claim_batch, group.settings.message_hold
        self._waiting: deque[Delivery] = deque()
        self._in_claim = 0
        self._unstarted: deque[Attempt] = deque()
        self._arrived = asyncio.Event()
        self._claiming: asyncio.Task[None] | None = None
        self._throttle = Throttle(CLAIM_SECONDS)
        scope = Scope(
            queues={parse_queue(queue) for queue in group.worker.queues if not own_kind(queue)},
            teams_with_quota=group.settings.policy.teams_with_run_quota,
        )
        self.preparer = Preparer(capacity, dispatcher, store, scope=scope, on_due=self._arrived.set)

    def add(self, delivery: Delivery) -> None:
        """Add a message for this shard."""
        if delivery.announced:
            self._acks.settle(delivery.message, Verdict.ACK)
            self.preparer.add(delivery)
        else:
            self._waiting.append(delivery)
            self._arrived.set()

    def loops(self) -> list[Coroutine[Any, Any, None]]:
        """Return the loops that prepare, claim and start attempts."""
        return [self.claim_forever(), self.preparer.prepare_forever(), self.preparer.release_forever()]

    async def claim_forever(self) -> None:
        """Claim and start attempts until cancelled; then `settle_claim` and `give_back` handle the rest."""
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._waiting or self.preparer.due:
                self._add_prepared()
                if not self._waiting:
                    break
                first, is_full = self._waiting[0], len(self._waiting) >= self._batch
                await self._throttle.wait(full=is_full, awaited=first.notified, oldest=first.arrived)
                if await self._store.refresh_if_moving(d.key.partition for d in self._waiting):
                    self._reroute()
                    self.give_back(older_than=self._hold)
                if not self._waiting:
                    break
                reserved = await self._attempts.reserve(min(len(self._waiting), self._batch))
                batch = self._take(reserved)
                self._throttle.batch_size = len(batch)
                self._attempts.release(reserved - len(batch))
                if not batch:
                    await self._wait_for_move()
                    continue
                # Shielded: a committed claim must start its attempt even if this loop is cancelled.
                self._claiming = asyncio.create_task(self._claim(batch))
                self._in_claim = len(batch)
                try:
                    await asyncio.shield(self._claiming)
                finally:
                    self._in_claim = 0

    def _add_prepared(self) -> None:
        """Let one batch of prepared runs wait with the messages, so that a burst does not hold those up."""
        if self.preparer.due:
            now = clock.monotonic()
            room = self._batch - sum(delivery.reservation is not None for delivery in self._waiting)
            for delivery in self.preparer.take(room):
                delivery.arrived = now
                self._waiting.append(delivery)

    async def _wait_for_move(self) -> None:
        """Wait briefly when all messages belong to partitions that are being moved."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_SECONDS):
                await self._arrived.wait()
        self._arrived.clear()

    def _reroute(self) -> None:
        """Pass messages to the claimers of the shards that have their partitions now."""
        waiting = list(self._waiting)
        self._waiting.clear()
        for delivery in waiting:
            self._group.claim(delivery)

    async def settle_claim(self, seconds: float) -> None:
        """Wait for a claim in progress after `claim_forever` was cancelled."""
        if self._claiming is not None:
            await asyncio.wait({self._claiming}, timeout=seconds)

    @property
    def waited(self) -> float:
        """Return how many seconds the oldest message has waited here; 0 when there is none."""
        return clock.monotonic() - self._waiting[0].arrived if self._waiting else 0.0

    def has_backlog(self) -> bool:
        """Return whether so many runs wait that their starts are more urgent than results."""
        return len(self._waiting) + self.preparer.due + self._in_claim + len(self._unstarted) >= BACKLOG

    def give_back(self, older_than: float = 0.0) -> None:
        """Return messages that have waited for `older_than` seconds to the broker."""
        limit = clock.monotonic() - older_than
        before = len(self._waiting)
        while self._waiting and self._waiting[0].arrived <= limit:
            self._acks.settle(self._waiting.popleft().message, Verdict.REQUEUE)
            self._counters.requeued += 1
        if len(self._waiting) < before:
            logger.info(
                "messages_returned messages=%d formerly=messages_given_back", before - len(self._waiting)
            )

    def _take(self, count: int) -> dict[RunKey, Delivery]:
        """Return the next messages, one per run.

        Further messages of a run, those of too many days, and those whose partition is being moved wait for the next
        round.
        """
        batch: dict[RunKey, Delivery] = {}
        postponed: list[Delivery] = []
        while self._waiting and len(batch) < count:
            delivery = self._waiting.popleft()
            if delivery.key in batch or self._store.is_moving(delivery.key.partition):
                postponed.append(delivery)
            else:
                batch[delivery.key] = delivery
        for group in groups(list(batch), lambda key: key)[1:]:
            postponed += [batch.pop(key) for key in group]
        self._waiting.extendleft(reversed(postponed))
        return batch

    async def _claim(self, batch: dict[RunKey, Delivery]) -> None:
        deliveries = list(batch.values())
        for delivery, secret in zip(deliveries, new_secrets(len(deliveries)), strict=True):
            delivery.secret = delivery.secret or secret  # a repeated claim must match its own rows
        sent = clock.monotonic()
        try:
            claimed_runs, moved_partitions = await self._claim_in_store(deliveries, sent)
        except Exception as error:
            await self._not_claimed(deliveries, error)
            return
        moved = [d for d in deliveries if d.key not in claimed_runs and d.key.partition in moved_partitions]
        self._counters.claimed += len(claimed_runs)
        self._counters.not_claimed += len(deliveries) - len(claimed_runs) - len(moved)
        for delivery in deliveries:
            if delivery not in moved:
                self._acks.settle(delivery.message, Verdict.ACK)
        self._attempts.release(len(deliveries) - len(claimed_runs))
        is_starting = bool(self._unstarted)
        self._unstarted += [self._add_attempt(run, sent, batch[key]) for key, run in claimed_runs.items()]
        if not is_starting:
            self._start_attempts()
        if moved:
            await self._put_back(moved)

    async def _claim_in_store(
        self, deliveries: Sequence[Delivery], sent: float
    ) -> tuple[dict[RunKey, Claimed], set[int]]:
        """Return the claimed runs, and the partitions of the others that have moved.

        A prepared run whose reservation has ended may exist by now: a node has fired it, or an earlier claim whose
        commit was not acknowledged. So it is claimed like that of a message, and built again.
        """
        owner, lease = self._group.worker.worker_id, timedelta(seconds=self._lease_seconds)
        fired: dict[RunKey, Claimed] = {}
        if reserved := [delivery.reservation for delivery in deliveries if delivery.reservation]:
            fired = await self._store.claim_reserved(reserved, owner=owner, lease=lease)
            metrics.fired(list(fired.values()))
        if not (remaining := [delivery for delivery in deliveries if delivery.key not in fired]):
            return fired, set()
        for delivery in remaining:
            delivery.reservation = delivery.preparation = None
        claimed_runs, moved_partitions = await self._store.claim(
            [Lease(key=d.key, attempt=d.attempt, token=d.token) for d in remaining],
            owner=owner,
            lease=lease,
            notified=[delivery.key for delivery in remaining if delivery.notified],
            available=sent - self._group.available_since,
            of_workflows=self._group.kind in (WORKFLOW, ACTIVITY),
        )
        return fired | claimed_runs, moved_partitions

    def _add_attempt(self, claimed: Claimed, sent: float, delivery: Delivery) -> Attempt:
        """Add a claimed attempt to those in progress.

        `sent` is earlier than the database's time of the claim, so this worker stops before others take over.
        """
        claimed = within_total(claimed)
        lease = lease_seconds(claimed, self._lease_seconds)
        attempt = Attempt(
            claimed=claimed,
            deadline=sent + claimed.timeout,
            claimed_at=sent,
            lease=lease,
            lease_end=sent + lease,
            secret=delivery.secret,
            preparation=delivery.preparation,
        )
        self._attempts.add(attempt)
        self._observer.started(attempt, delivery.queue)
        return attempt

    def _start_attempts(self) -> None:
        """Start a few attempts now, and the others in the next iterations of the event loop.

        In between, the next claim is sent, so that the database works on it meanwhile, and calls that end leave their
        connections to later ones.
        """
        for _ in range(min(len(self._unstarted), STARTS_PER_ITERATION)):
            attempt = self._unstarted.popleft()
            attempt.task = asyncio.create_task(self._run(attempt))
        if self._unstarted:
            asyncio.get_running_loop().call_soon(self._start_attempts)

    async def _run(self, attempt: Attempt) -> None:
        await self._dispatcher.execute(attempt, self._store)
        attempt.ended_at = clock.monotonic()
        self._group.finish(attempt)

    async def _not_claimed(self, deliveries: Sequence[Delivery], error: Exception) -> None:
        self._attempts.release(len(deliveries))
        if isinstance(error, PartitionMovedError):
            await self._put_back(deliveries)
            return
        self._counters.store_errors += 1
        if not isinstance(error, ShardUnavailableError):
            logger.error("claim_failed shard=%s", self._store.shard.name, exc_info=error)
        self._waiting.extendleft(reversed(deliveries))
        self._reroute()  # its partitions may have moved
        self._arrived.set()
        self.give_back(older_than=self._hold)
        await self._store.pause()

    async def _put_back(self, deliveries: Sequence[Delivery]) -> None:
        """Try again in the new shards of the partitions, after the old one has refused the claim."""
        self._waiting.extendleft(reversed(deliveries))
        self._arrived.set()
        await self._store.refresh_locations()
        self._reroute()
