"""Base class of the services for delayed tasks: their connection to the app's broker, and storing what is parked."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from kombu.connection import Connection
from kombu.exceptions import KombuError

from beatshard.coordination.coordinator import Coordinator
from beatshard.delayed.broker import Broker
from beatshard.delayed.rabbitmq import RabbitBroker
from beatshard.delayed.roles import BrokerRole
from beatshard.delayed.shard_batch import ShardBatch, split
from beatshard.firing.shard_loop import ShardLoop
from beatshard.publishing.publisher import in_turn
from beatshard.services.backoff import Backoff
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.config import topology
from tocsin.config.queues import is_amqp
from tocsin.runtime import crash_points
from tocsin.store.shards import Shard
from tocsin.telemetry.liveness import unlimited_wait

MAX_PAUSE = 5.0  # seconds between two tries after a failure


class DelayedTaskService(PeriodicService):
    """Service that works with the app's broker while this node leads for it; see `roles`."""

    name: str
    first_pause = 0.0
    interval = 0.25

    def __init__(self, loops: Sequence[ShardLoop], coordinator: Coordinator, role: BrokerRole) -> None:
        super().__init__(self.name, KEY_LOOKUPS)
        self._loops = loops
        self._coordinator = coordinator
        self._settings = role.settings
        self._role = role
        self._failures = Backoff(first=self.interval, longest=MAX_PAUSE)
        self._urls = in_turn(role.settings.broker_urls)
        self._broker: Broker | None = None
        self._broker_errors: tuple[type[Exception], ...] = ()

    @abstractmethod
    def work(self, broker: Broker) -> float | None:
        """Do one round; return the seconds until the next one, or None for `interval`."""

    @property
    def is_leader(self) -> bool:
        """Return whether this node handles the delayed tasks."""
        leads = 0 in self._coordinator.held() if self._role.leads is None else self._role.leads
        return self._role.has_parking and leads

    @property
    def reachable(self) -> list[Shard]:
        """Return the shards that respond to this node."""
        return [loop.shard for loop in self._loops if not loop.down]

    def run_round(self) -> float | None:
        """Work in the leading node, and hold no connection in any other."""
        if self.is_leader:
            return self.attempt("broker", self._work_connected)
        self.on_idle()
        self._disconnect()
        return None

    def on_idle(self) -> None:
        """Do what a round needs in a node that does not lead."""

    def _work_connected(self) -> float | None:
        try:
            self._broker = self._broker or self._connect()
            return self.work(self._broker)
        except BaseException:
            self._disconnect()
            raise

    def _connect(self) -> Broker:
        url = next(self._urls)
        arguments = topology.connection_arguments(self._settings, url)
        arguments["transport_options"].pop("confirm_publish", None)  # it would wait after each message
        connection: Any = Connection(topology.address(url), heartbeat=topology.HEARTBEAT, **arguments)  # type: ignore[no-untyped-call]
        self._broker_errors = (*connection.connection_errors, *connection.channel_errors, KombuError)
        try:
            connection.connect()
            if is_amqp(url):
                return RabbitBroker(connection)
            from beatshard.delayed.redis import RedisBroker  # nodes with RabbitMQ do without redis-py

            return RedisBroker(connection)
        except BaseException:
            connection.collect()
            raise

    def _disconnect(self) -> None:
        broker = self._broker
        self._broker = None
        if broker is not None:
            with suppress(Exception):
                broker.connection.collect()  # a blocked or silent broker would not respond to an orderly close

    def _run(self) -> None:
        super()._run()
        self._disconnect()

    def _log_failure(self, item: str, error: Exception) -> None:
        if isinstance(error, self._broker_errors):
            self._log_wait(item, f"{type(error).__name__}: {error}")
        else:
            super()._log_failure(item, error)

    def store_batch(self, broker: Broker, queue: str) -> tuple[int, set[Shard]]:
        """Move a batch of messages into their shards; return their number and the shards that did not take theirs.

        Messages for such a shard go to the end of the queue, so that they do not block the others.
        """
        messages = broker.read(queue)
        if not messages:
            return 0, set()
        failed_shards: set[Shard] = set()
        postponed: list[bytes] = []
        empty_spares = [loop.shard for loop in self._loops if loop.is_empty_spare]
        for shard, batch in split(messages, queue, self._settings).items():
            if shard in empty_spares:
                continue
            if shard not in self.reachable or not self.attempt(
                f"shard {shard.name}", self._store, shard, batch
            ):
                failed_shards.add(shard)
                postponed += batch.messages()
        crash_points.point("delayed-stored")
        with unlimited_wait():
            broker.settle(queue, postponed)
        return len(messages), failed_shards

    def _store(self, shard: Shard, batch: ShardBatch) -> bool:
        crash_points.point("delayed-received")
        batch.store(self._connections.to(shard))
        return True
