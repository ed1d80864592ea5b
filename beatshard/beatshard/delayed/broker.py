"""Interface of the app's broker for delayed tasks. `rabbitmq.py` and `redis.py` implement it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from beatshard.delayed.envelope import TaskMessage

BATCH_SIZE = 500  # messages
BATCH_BYTES = 8 << 20
NO_QUEUE = "no queue is bound to exchange {0.exchange!r} with routing key {0.routing_key!r}"


class Refusal(NamedTuple):
    """Reason why the broker has not taken a message."""

    error: str
    is_final: bool  # False: the message may be taken later, for example by a queue that is full now


class Broker(ABC):
    """Open connection, used by one thread. After an exception it must be discarded."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @abstractmethod
    def depth(self, queue: str) -> int:
        """Return the number of messages in a parking queue."""

    @abstractmethod
    def read(self, queue: str) -> list[bytes]:
        """Return the oldest messages, at most a batch, without waiting. The broker keeps them until `settle`."""

    @abstractmethod
    def settle(self, queue: str, postponed: Sequence[bytes]) -> None:
        """Remove the messages of the last `read`, after appending `postponed` to the queue."""

    @abstractmethod
    def park(self, queue: str, messages: Sequence[bytes]) -> None:
        """Append messages to a parking queue, and wait until the broker has them."""

    @abstractmethod
    def check_writable(self) -> None:
        """Raise unless the broker takes messages now. A message written during an outage may arrive after it."""

    @abstractmethod
    def publish(self, messages: Mapping[int, TaskMessage]) -> Iterator[tuple[int, Refusal | None]]:
        """Publish the messages, and yield the key of each when its outcome is certain; None means confirmed."""
