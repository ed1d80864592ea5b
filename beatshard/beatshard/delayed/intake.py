"""Move parked tasks from the broker into PostgreSQL. A message is removed only after its row is committed."""

from __future__ import annotations

from beatshard import metrics
from beatshard.delayed.broker import Broker
from beatshard.delayed.service import DelayedTaskService
from beatshard.services.periodic_service import MIN_INTERVAL
from tocsin.clock import monotonic
from tocsin.config.queues import DELAYED

_ROUND_TIME = 1.0  # seconds after which a busy round ends, so that the node's role is checked again


class Intake(DelayedTaskService):
    """Service that reads the queue of parked tasks."""

    name = "delayed-intake"

    def work(self, broker: Broker) -> float | None:
        """Store batches until the queue is empty."""
        metrics.DELAYED_QUEUE_DEPTH.set(broker.depth(DELAYED))
        deadline = monotonic() + _ROUND_TIME
        while self.reachable and not self._stopping.is_set():
            count, failed_shards = self.store_batch(broker, DELAYED)
            if not count:
                return None
            if failed_shards or monotonic() > deadline:
                return MIN_INTERVAL
        return None

    def on_idle(self) -> None:
        """Leave the depth of the queue to the leading node."""
        metrics.DELAYED_QUEUE_DEPTH.set(0)
