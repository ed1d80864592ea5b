"""Publish the delayed tasks that are due: store revocations, claim, publish, await the confirms, record."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from math import ceil

from beatshard import metrics
from beatshard.coordination.coordinator import Coordinator
from beatshard.delayed import envelope
from beatshard.delayed.broker import BATCH_BYTES, BATCH_SIZE, Broker, Refusal
from beatshard.delayed.envelope import EnvelopeError, TaskMessage
from beatshard.delayed.rabbitmq import RabbitBroker
from beatshard.delayed.roles import BrokerRole
from beatshard.delayed.service import DelayedTaskService
from beatshard.firing.shard_loop import ShardLoop
from beatshard.publishing.publisher import Publisher
from beatshard.services.periodic_service import MIN_INTERVAL
from tocsin.clock import monotonic
from tocsin.config.queues import REVOKED
from tocsin.model.delayed_task import DelayedStatus
from tocsin.runtime import crash_points
from tocsin.store.delayed import releasing
from tocsin.store.delayed.releasing import Delivery, DueTask
from tocsin.store.shards import Shard
from tocsin.telemetry.liveness import unlimited_wait

log = logging.getLogger(__name__)
BUSY_SHARE = 0.2  # of the rate, while a burst of runs waits to be published
BUSY_BACKLOG = 1_000  # runs
MAX_ERROR_LENGTH = 500


class Sender(DelayedTaskService):
    """Service that publishes due tasks, at most `delayed_rate` a second."""

    name = "delayed-sender"

    def __init__(
        self,
        loops: Sequence[ShardLoop],
        coordinator: Coordinator,
        role: BrokerRole,
        publisher: Publisher,
    ) -> None:
        super().__init__(loops, coordinator, role)
        self._publisher = publisher
        # Kept across failures of the database, so that only the death of the process repeats a confirmed task.
        self._unrecorded: list[Delivery] = []

    def run_round(self) -> float | None:
        """Read this node's role when that is due, and work if it leads."""
        if self._role.is_due and (first := self._settings.shards.shards[0]) in self.reachable:
            self.attempt("role", lambda: self._role.refresh(self._connections.to(first)))
        return super().run_round()

    def work(self, broker: Broker) -> float:
        """Send one batch of each shard."""
        began = monotonic()
        rate = self._settings.delayed_rate * (BUSY_SHARE if self._publisher.backlog > BUSY_BACKLOG else 1)
        self._record()
        excluded = self._store_revocations(broker) | self._unrecorded_by_shard().keys()
        pause = self.interval
        count = 0
        for loop in self._loops:
            shard = loop.shard
            item = f"shard {loop.shard.name}"
            if loop.down or shard in excluded:
                continue
            seconds = self.attempt(item, self._seconds_until_next, shard)
            if seconds is not None and seconds <= 0:
                broker.check_writable()  # before the claim, so that tasks can be cancelled during an outage
                tasks = self.attempt(item, self._claim, shard, min(BATCH_SIZE, ceil(rate * self.interval)))
                self._send(broker, tasks or [])
                count += len(tasks or [])
            pause = min(pause, self.interval if seconds is None else seconds)
        return max(pause, count / rate - (monotonic() - began), MIN_INTERVAL)

    def on_idle(self) -> None:
        """Record the outcomes that are left from the time as leader."""
        self._record()

    def _store_revocations(self, broker: Broker) -> set[Shard]:
        """Store the revocations that the broker has now; return the shards that may still lack one."""
        failed_shards: set[Shard] = set()
        remaining = broker.depth(REVOKED)
        if not self.reachable:
            return set(self._settings.shards.shards)
        while remaining > 0:
            count, failed = self.store_batch(broker, REVOKED)
            failed_shards |= failed
            remaining = remaining - count if count else 0
        return failed_shards

    def _seconds_until_next(self, shard: Shard) -> float | None:
        return releasing.seconds_until_next(self._connections.to(shard), self._role.other_teams)

    def _claim(self, shard: Shard, limit: int) -> list[DueTask]:
        return releasing.claim(self._connections.to(shard), limit, BATCH_BYTES, self._role.other_teams)

    def _send(self, broker: Broker, tasks: list[DueTask]) -> None:
        crash_points.point("delayed-claimed")
        messages: dict[int, TaskMessage] = {}
        for index, task in enumerate(tasks):
            try:
                messages[index] = envelope.message_of(task, is_amqp=isinstance(broker, RabbitBroker))
            except EnvelopeError as error:
                self._note_outcome(task, Refusal(str(error), is_final=True))
        with unlimited_wait():
            for index, refusal in broker.publish(messages):
                self._note_outcome(tasks[index], refusal)
        crash_points.point("delayed-confirmed")
        self._record()

    def _note_outcome(self, task: DueTask, refusal: Refusal | None) -> None:
        error, is_final = refusal or (None, True)
        if error is not None:
            error = envelope.storable(error, MAX_ERROR_LENGTH)
            log.warning("delayed_task_refused id=%s retried=%s error=%s", task.task_id, not is_final, error)
        self._unrecorded.append(task.delivery(error, is_final=is_final))
        if error is None and task.status == DelayedStatus.SENDING:
            metrics.DELAYED_LATENESS.observe((task.claimed_at - task.due_at).total_seconds())

    def _unrecorded_by_shard(self) -> dict[Shard, list[Delivery]]:
        by_shard: dict[Shard, list[Delivery]] = {}
        for delivery in self._unrecorded:
            by_shard.setdefault(self._settings.shards.shard_of(delivery.partition), []).append(delivery)
        return by_shard

    def _record(self) -> None:
        by_shard = self._unrecorded_by_shard()
        self._unrecorded = []
        for shard, deliveries in by_shard.items():
            if shard not in self.reachable or not self.attempt(
                f"shard {shard.name}", self._write, shard, deliveries
            ):
                self._unrecorded += deliveries

    def _write(self, shard: Shard, deliveries: list[Delivery]) -> bool:
        releasing.record(self._connections.to(shard), deliveries)
        return True

    def _run(self) -> None:
        super()._run()
        # `attempt` does nothing after `stop`, and a task without its outcome would be sent again.
        for shard, deliveries in self._unrecorded_by_shard().items():
            with self._contain_failure(shard.name):
                self._write(shard, deliveries)
        self.close()
