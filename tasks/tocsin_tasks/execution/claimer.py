"""Claim the runs of received messages from one shard, and start their attempts.

Each statement claims the admitted runs that gathered during the previous one, up to `claim_batch`; the others wait in
`lines`. A message is acked when its claim is committed or lost, or when it is stored in the overflow. While the shard
cannot be reached, its messages wait `message_hold` and then go back to the broker, so that they do not block the
prefetch window for other shards. Messages whose partition has moved go to the claimer of the new shard (`run_store`).

Limits: the prefetch count bounds the messages waiting here, the slots bound the attempts.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from datetime import timedelta
from itertools import islice, takewhile
from math import inf

from tocsin import clock
from tocsin.config.queues import route_of
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import ACTIVITY, WORKFLOW, admission_target
from tocsin.security.callback_token import new_secrets
from tocsin.store.attempts.overflow import Message, read_notification
from tocsin.store.attempts.records import Claimed, Lease
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin_tasks.execution import earlier_releases
from tocsin_tasks.execution.admission import rank_of
from tocsin_tasks.execution.attempts import Attempt, lease_seconds
from tocsin_tasks.execution.context import GroupContext
from tocsin_tasks.execution.dispatcher import Dispatcher
from tocsin_tasks.execution.inbox import Inbox
from tocsin_tasks.execution.lines import Lines
from tocsin_tasks.execution.outcome import within_total
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.run_store import REFRESH_SECONDS, RunStore
from tocsin_tasks.execution.throttle import Throttle
from tocsin_tasks.messages.acknowledgements import Verdict
from tocsin_tasks.messages.strategy import Delivery

logger = logging.getLogger(__name__)
CLAIM_SECONDS = 0.01  # minimum time between the starts of two claims
CONGESTED_CLAIM_SECONDS = 0.5  # the same while many claimed calls wait for connections anyway
ROOM_CHECK_SECONDS = 0.1
BACKLOG = 100  # messages
STARTS_PER_ITERATION = 32  # of the event loop


class Claimer:
    """Loop that claims the runs of one shard and starts their attempts."""

    def __init__(self, group: GroupContext, dispatcher: Dispatcher, store: RunStore) -> None:
        self._group = group
        self._dispatcher = dispatcher
        self._store = store
        self._acks = group.worker.acks
        self._observer = group.worker.observer
        self._attempts, self._counters = group.attempts, self._observer.counters
        self._lease_seconds = group.settings.run_lease
        self._batch = group.settings.claim_batch
        self._hold = group.settings.message_hold
        self._admission = group.attempts.admission
        self._waiting = Inbox()
        self._lines = Lines(
            self._admission, store, self._acks, group.queues, has_broker=group.settings.has_broker
        )
        self._lines_size = 0  # as of the last round
        self._is_cordoned = False
        self._in_claim = 0
        self._unstarted: deque[Attempt] = deque()
        self._arrived = asyncio.Event()
        self._claiming: asyncio.Task[None] | None = None
        self._throttle = Throttle(CLAIM_SECONDS)
        self._gathered_at = -inf

    def add(self, delivery: Delivery) -> None:
        """Add a message for this shard."""
        self._waiting.add(delivery)
        self._arrived.set()

    def overflow_notified(self, payload: str) -> None:
        """Handle a notification that a node or a worker has stored messages."""
        line, added_at = read_notification(payload)
        if line.queue in self._group.queues:
            self._lines.announce(line, added_at)
            self._arrived.set()

    def cordon(self, is_cordoned: bool) -> None:
        """Stop or resume claiming."""
        self._is_cordoned = is_cordoned
        self._arrived.set()

    async def claim_forever(self) -> None:
        """Claim and start attempts until cancelled; then `settle_claim` and `give_back` handle the rest."""
        while True:
            self._arrived.clear()
            if self._is_cordoned:
                self.give_back()
                await self._arrived.wait()
                continue
            try:
                await self._lines.maintain()
                self._lines_size = self._lines.size
                if self._waiting or self._lines.has_admissible():
                    await self._claim_batch()
                else:
                    await self._wait(self._lines.due_at() - clock.monotonic())
            except Exception as error:
                await self._not_claimed((), error)

    async def _wait(self, seconds: float) -> None:
        """Wait for a message, for room for a line, or for this time."""
        if self._lines:
            self._admission.watch(self._arrived)
        loop = asyncio.get_running_loop()
        timer = loop.call_later(seconds, self._arrived.set) if seconds < inf else None
        try:
            await self._arrived.wait()
        finally:
            if timer is not None:
                timer.cancel()

    async def _claim_batch(self) -> None:
        await self._wait_for_room()
        first = next(iter(self._waiting), None)
        await self._throttle.wait(
            full=len(self._waiting) + self._lines.size >= self._batch,
            awaited=first is not None and first.notified,
            oldest=first.arrived if first else None,
        )
        if await self._store.refresh_if_moving(d.key.partition for d in self._waiting):
            self._reroute()
            self.give_back(older_than=self._hold)
        if self._lines:
            await self._lines.take_stored(self._batch)
        offered = list(
            islice((d for d in self._waiting if not self._store.is_moving(d.key.partition)), self._batch)
        )
        await earlier_releases.add_hints(offered, self._store)
        batch = self._admit(offered)
        self._throttle.batch_size, self._lines_size = len(batch), self._lines.size
        if batch:
            # Shielded: a committed claim must start its attempt even if this loop is cancelled.
            self._claiming = asyncio.create_task(self._claim(batch))
            self._in_claim = len(batch)
            try:
                await asyncio.shield(self._claiming)
            finally:
                self._in_claim = 0
        elif self._waiting and not offered:  # all messages belong to partitions that are being moved
            self._arrived.clear()
            await self._wait(REFRESH_SECONDS)

    async def _wait_for_room(self) -> None:
        """Let room gather in a congested worker, which would otherwise claim one run for each call that begins."""
        deadline = self._gathered_at + CONGESTED_CLAIM_SECONDS
        while self._admission.has_long_queue() and len(self._waiting) < self._batch:
            if (seconds := deadline - clock.monotonic()) <= 0:
                break
            await asyncio.sleep(min(seconds, ROOM_CHECK_SECONDS))
        self._gathered_at = clock.monotonic()

    def _reroute(self) -> None:
        """Pass messages to the claimers of the shards that have their partitions now."""
        waiting = list(self._waiting)
        self._waiting.remove(waiting)
        for delivery in waiting:
            self._group.claim(delivery)

    async def settle_claim(self, seconds: float) -> None:
        """Wait for a claim in progress after `claim_forever` was cancelled."""
        if self._claiming is not None:
            await asyncio.wait({self._claiming}, timeout=seconds)

    def has_backlog(self) -> bool:
        """Return whether so many runs wait that their starts are more urgent than results."""
        waiting = len(self._waiting) + self._lines_size + self._in_claim + len(self._unstarted)
        return waiting >= BACKLOG or self._admission.is_congested

    def give_back(self, older_than: float = 0.0) -> None:
        """Return messages that have waited for `older_than` seconds to the broker."""
        limit = clock.monotonic() - older_than
        returned = [delivery for delivery in self._waiting if delivery.arrived <= limit]
        self._waiting.remove(returned)
        returned += self._lines.remove(limit)
        for delivery in returned:
            self._acks.settle(delivery.message, Verdict.REQUEUE)
        self._counters.requeued += len(returned)
        if returned:
            logger.info("messages_returned messages=%d formerly=messages_given_back", len(returned))

    def _admit(self, offered: Sequence[Delivery]) -> dict[RunKey, Delivery]:
        """Return the next admitted messages, one per run: by tier, and in a tier first those that have waited.

        Further messages of a run, and those of too many days, wait for the next round.
        """
        # A message that has had a slot has the first turn: if the response was lost, its claim may be committed.
        repeated = list(takewhile(lambda delivery: delivery.slot is not None, offered))
        admitted = list(filter(self._lines.admit, repeated))
        handled = list(repeated)
        for tier in Tier:
            admitted += self._lines.admit_waiting(tier.rank, self._batch - len(admitted))
            of_tier = (d for d in offered[len(repeated) :] if rank_of(d.queue) == tier.rank)
            fresh = list(islice(of_tier, self._batch - len(admitted)))
            admitted += filter(self._lines.admit, fresh)
            handled += fresh
        self._waiting.remove(handled)
        batch: dict[RunKey, Delivery] = {}
        postponed = [
            delivery for delivery in admitted if batch.setdefault(delivery.key, delivery) is not delivery
        ]
        for group in groups(list(batch), lambda key: key)[1:]:
            postponed += [batch.pop(key) for key in group]
        self._take_back(postponed)
        return batch

    def _take_back(self, deliveries: Sequence[Delivery]) -> None:
        """Free the slots of admitted messages, and let the messages wait again."""
        for delivery in deliveries:
            self._admission.release(delivery.slot)
        self._waiting.put_back(deliveries)

    async def _claim(self, batch: dict[RunKey, Delivery]) -> None:
        deliveries = list(batch.values())
        for delivery, secret in zip(deliveries, new_secrets(len(deliveries)), strict=True):
            delivery.secret = delivery.secret or secret  # a repeated claim must match its own rows
        sent = clock.monotonic()
        try:
            claimed_runs, moved_partitions = await self._store.claim(
                [Lease(key=d.key, attempt=d.attempt, token=d.token) for d in deliveries],
                owner=self._group.worker.worker_id,
                lease=timedelta(seconds=self._lease_seconds),
                routes=[route_of(delivery.queue, delivery.kind) for delivery in deliveries],
                notified=[delivery.key for delivery in deliveries if delivery.notified],
                available=sent - self._group.available_since,
                of_workflows=self._group.kind in (WORKFLOW, ACTIVITY),
            )
        except Exception as error:
            await self._not_claimed(deliveries, error)
            return
        unclaimed = [delivery for delivery in deliveries if delivery.key not in claimed_runs]
        moved = [delivery for delivery in unclaimed if delivery.key.partition in moved_partitions]
        outdated = [delivery for delivery in unclaimed if delivery.key.partition not in moved_partitions]
        self._counters.claimed += len(claimed_runs)
        self._counters.not_claimed += len(outdated)
        for key in claimed_runs:
            self._lines.acknowledge(batch[key])
        is_starting = bool(self._unstarted)
        self._unstarted += [self._add_attempt(run, sent, batch[key]) for key, run in claimed_runs.items()]
        if not is_starting:
            self._start_attempts()
        try:
            await self._forward(outdated)
        finally:
            for delivery in outdated:
                self._lines.acknowledge(delivery)
            if moved:
                await self._put_back(moved)

    async def _forward(self, outdated: Sequence[Delivery]) -> None:
        """Free the slots of these messages, and replace the messages by the current ones; see `forwarding`.

        After an error the sweep sends the runs again. So it does for workflows, most of whose starts arrive twice.
        """
        current: dict[RunKey, Message] = {}
        try:
            if outdated and self._group.kind not in (WORKFLOW, ACTIVITY):
                current = await self._store.current_messages({d.key: d.attempt for d in outdated})
        finally:
            for delivery in outdated:
                self._admission.release(delivery.slot)
        elsewhere = []
        for delivery in outdated:
            if (message := current.get(delivery.key)) is None:
                continue
            queue, kind, _ = message.line
            if route_of(queue, kind) != route_of(delivery.queue, delivery.kind):
                elsewhere.append(message)
                continue
            successor = Delivery(
                message=Notification.of(delivery.queue),
                key=message.key,
                attempt=message.attempt,
                kind=kind,
                target=message.hint,
                slot=delivery.slot,
            )
            self._waiting.put_back([successor])
        if elsewhere:
            await self._store.add_overflow(elsewhere)

    def _add_attempt(self, claimed: Claimed, sent: float, delivery: Delivery) -> Attempt:
        """Add a claimed attempt to those in progress.

        `sent` is earlier than the database's time of the claim, so this worker stops before others take over.
        """
        claimed = within_total(claimed)
        lease = lease_seconds(claimed, self._lease_seconds)
        self._admission.set_target(delivery.slot, admission_target(claimed.task, claimed.job_name))
        attempt = Attempt(
            claimed=claimed,
            deadline=sent + claimed.timeout,
            claimed_at=sent,
            lease=lease,
            lease_end=sent + lease,
            slot=delivery.slot,
            secret=delivery.secret,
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
        if isinstance(error, PartitionMovedError):
            await self._put_back(deliveries)
            return
        self._counters.store_errors += 1
        if not isinstance(error, ShardUnavailableError):
            logger.error("claim_failed shard=%s", self._store.shard.name, exc_info=error)
        self._take_back(deliveries)
        self._reroute()  # its partitions may have moved
        self.give_back(older_than=self._hold)
        await self._store.pause()

    async def _put_back(self, deliveries: Sequence[Delivery]) -> None:
        """Try again in the new shards of the partitions, after the old one has refused the claim."""
        self._take_back(deliveries)
        await self._store.refresh_locations()
        self._reroute()
