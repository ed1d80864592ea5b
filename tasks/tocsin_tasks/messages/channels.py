"""Consumption of a worker's queues on several channels of one connection to RabbitMQ."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from kombu.messaging import Consumer

MAX_CONSUMERS = 10  # on one channel: Amazon MQ closes a connection that has more


class ChannelConsumers:
    """Consumers of kombu, one for each channel, with the interface that Celery uses of a single one."""

    def __init__(
        self, connection: Any, queues: Sequence[Any], on_channel: Callable[[Any], None], **options: Any
    ) -> None:
        """`on_channel` prepares each channel after the default one."""
        self._connection = connection
        self._on_channel = on_channel
        self._options = options
        self.channel = connection.default_channel
        self.on_message: Callable[[Any], None] | None = None
        self.consumers: list[Any] = []
        self._consumer_of: dict[str, Any] = {}  # by queue, also while that is paused
        for queue in queues:
            self.add_queue(queue)

    @property
    def queues(self) -> list[Any]:
        """Queues that are consumed."""
        return [queue for consumer in self.consumers for queue in consumer.queues]

    def add_queue(self, queue: Any) -> None:
        """Add a queue, which the next `consume` starts."""
        if queue.name not in self._consumer_of:
            if len(self._consumer_of) % MAX_CONSUMERS == 0:
                self._add_consumer()
            self._consumer_of[queue.name] = self.consumers[-1]
        self._consumer_of[queue.name].add_queue(queue)

    def _add_consumer(self) -> None:
        channel = self._connection.channel() if self.consumers else self.channel
        if channel is not self.channel:
            self._on_channel(channel)
        self.consumers.append(Consumer(channel, **self._options))  # type: ignore[no-untyped-call]

    def consuming_from(self, queue: Any) -> bool:
        """Return whether a queue, or the queue of this name, is consumed."""
        return any(consumer.consuming_from(queue) for consumer in self.consumers)

    def consume(self) -> None:
        """Start all queues that are not consumed yet."""
        for consumer in self.consumers:
            consumer.on_message = self.on_message
            consumer.consume()

    def qos(self, **options: Any) -> None:
        """Set the prefetch count of all channels."""
        for consumer in self.consumers:
            consumer.qos(**options)

    def cancel_by_queue(self, name: str) -> None:
        """Stop consuming a queue."""
        if consumer := self._consumer_of.get(name):
            consumer.cancel_by_queue(name)

    def cancel(self) -> None:
        """Stop consuming. The channels stay open for the remaining acknowledgements."""
        for consumer in self.consumers:
            consumer.cancel()

    close = cancel
