"""Parking queues and destinations in RabbitMQ, with pipelined confirms.

Messages are mandatory. Their queues are declared only after a message has come back, so the node needs no right to
configure queues that exist, and an old declaration cannot conflict with the app's current one.

A message that RabbitMQ rejects closes the channel, and the confirms of the messages before it are lost although these
have arrived. So messages are pipelined only with others that RabbitMQ treats alike, or has accepted before.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from amqp import Message, spec
from amqp.exceptions import ChannelError, ConsumerCancelled, NotFound
from kombu.exceptions import OperationalError
from kombu.utils.encoding import ensure_bytes

from beatshard.delayed.broker import BATCH_BYTES, BATCH_SIZE, NO_QUEUE, Broker, Refusal
from beatshard.delayed.envelope import TaskMessage
from tocsin.clock import monotonic
from tocsin.config import topology
from tocsin.config.queues import DELAYED, DELAYED_ARGUMENTS, REVOKED

CONFIRM_TIMEOUT = 10.0  # seconds
_DELIVERY_GAP = 0.005  # seconds without a delivery that end a batch
_MAX_READ_TIME = 0.1  # seconds
_NACKED = Refusal("the queue is full or has no leader", is_final=False)
# While the server of a classic queue is down, the others return its messages and refuse to declare it.
_QUEUE_DOWN = Refusal("the server of the queue is down", is_final=False)
# RabbitMQ refuses a message if one of its queues does, although the others have taken it.
_PARTLY_NACKED = Refusal(
    "a queue is full or has no leader; other queues of the message may have it", is_final=True
)
_LARGE_BODY = 65_536  # bytes; a broker's `max_message_size` may be lower than the hook's limit
_MAX_KINDS = 10_000


class ConfirmedChannel:
    """Channel that collects the broker's response to each message, in `outcomes`."""

    def __init__(self, connection: Any) -> None:
        self.channel = connection.channel()
        self.producer = connection.Producer(self.channel, auto_declare=False)
        self.unconfirmed: dict[int, int] = {}  # keys by delivery tag
        self.outcomes: dict[int, Refusal | None] = {}
        self.returned: set[tuple[str, str]] = set()  # routing key and task ID
        self._tag = 0
        self.channel.events["basic_ack"].add(partial(self._on_confirm, None))
        self.channel.events["basic_nack"].add(partial(self._on_confirm, _NACKED))
        self.channel.events["basic_return"].add(self._on_return)
        self.channel.confirm_select()

    def note_published(self, key: int) -> None:
        """Expect the confirm of the message that was just written."""
        self._tag += 1
        self.unconfirmed[self._tag] = key

    def _on_confirm(self, refusal: Refusal | None, tag: int, multiple: bool) -> None:
        for confirmed in [other for other in self.unconfirmed if other <= tag] if multiple else [tag]:
            self.outcomes[self.unconfirmed.pop(confirmed)] = refusal

    def _on_return(self, _error: Exception, _exchange: str, routing_key: str, message: Any) -> None:
        self.returned.add((routing_key, message.headers["id"]))


class RabbitBroker(Broker):
    """Connection to RabbitMQ. Tasks are pushed to it; revocations are pulled, which shows when none is left."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._is_blocked = False
        connection.connection.on_blocked = lambda _: setattr(self, "_is_blocked", True)
        connection.connection.on_unblocked = lambda: setattr(self, "_is_blocked", False)
        self._reader = connection.channel()
        for queue in (DELAYED, REVOKED):
            self._reader.queue_declare(queue, durable=True, auto_delete=False, arguments=DELAYED_ARGUMENTS)
        self._writer = ConfirmedChannel(connection)
        self._probe_channel = topology.probe_channel(connection)
        self._deliveries: deque[Any] | None = None
        self._last_read = 0  # delivery tag
        self._accepted_kinds: set[tuple[object, ...]] = set()

    def depth(self, queue: str) -> int:
        self.connection.heartbeat_check()
        return int(self._reader.queue_declare(queue, passive=True).message_count)

    def read(self, queue: str) -> list[bytes]:
        bodies: list[bytes] = []
        size = 0
        for message in self._pushed() if queue == DELAYED else self._pulled(queue):
            self._last_read = message.delivery_tag
            bodies.append(ensure_bytes(message.body))  # type: ignore[no-untyped-call]
            size += len(message.body)
            if len(bodies) == BATCH_SIZE or size > BATCH_BYTES:
                break
        return bodies

    def _pushed(self) -> Iterator[Any]:
        if self._deliveries is None:
            self._deliveries = deque()
            self._reader.basic_qos(0, 4 * BATCH_SIZE, False)
            self._reader.basic_consume(DELAYED, callback=self._deliveries.append, on_cancel=_raise_cancelled)
        self.connection.heartbeat_check()
        deadline = monotonic() + _MAX_READ_TIME
        with suppress(TimeoutError):
            while monotonic() < deadline:
                if self._deliveries:
                    yield self._deliveries.popleft()
                else:
                    self.connection.drain_events(timeout=_DELIVERY_GAP)

    def _pulled(self, queue: str) -> Iterator[Any]:
        if self.depth(queue):  # a quorum queue writes even an empty `get` to disk
            yield from iter(partial(self._reader.basic_get, queue), None)

    def settle(self, queue: str, postponed: Sequence[bytes]) -> None:
        self.park(queue, postponed)
        self._reader.basic_ack(self._last_read, multiple=True)

    def park(self, queue: str, messages: Sequence[bytes]) -> None:
        for key, body in enumerate(messages):
            self._writer.channel.basic_publish(Message(body, delivery_mode=2), routing_key=queue)
            self._writer.note_published(key)
        self._await_confirms(while_blocked=False)
        outcomes, self._writer.outcomes = self._writer.outcomes, {}
        if any(outcomes.values()):
            raise OperationalError(f"queue {queue} refuses messages")

    def check_writable(self) -> None:
        if self._is_blocked:
            topology.raise_blocked()
        topology.check_no_alarm(self._probe_channel)

    def publish(self, messages: Mapping[int, TaskMessage]) -> Iterator[tuple[int, Refusal | None]]:
        if len(self._accepted_kinds) > _MAX_KINDS:
            self._accepted_kinds.clear()
        groups: dict[object, dict[int, TaskMessage]] = defaultdict(dict)
        for key, message in messages.items():
            # By exchange even if accepted before, because it may have been deleted since.
            kind = _kind_of(message)
            groups[message.exchange if kind in self._accepted_kinds else kind][key] = message
        for group in groups.values():
            undelivered = dict(group)
            for key, refusal in self._publish_together(group):
                if refusal is None:
                    self._accepted_kinds.add(_kind_of(group[key]))
                if refusal in (None, _NACKED, _PARTLY_NACKED):
                    del undelivered[key]
                    yield key, refusal
            for key, message in undelivered.items():
                try:
                    self._declare(message)
                except (
                    ChannelError
                ) as error:  # of other errors, the message's own outcome reports what is wrong
                    if isinstance(error, NotFound) and error.method_sig == spec.Queue.Declare:
                        yield key, _QUEUE_DOWN
                        continue
                yield from self._publish_together({key: message})

    def _publish_together(self, messages: Mapping[int, TaskMessage]) -> Iterator[tuple[int, Refusal | None]]:
        """Yield the outcome of each message. After a channel error, it is that of all unconfirmed messages."""
        writer = self._writer
        failure = None
        try:
            for key, message in messages.items():
                try:
                    message.publish(writer.producer, mandatory=True)
                except (*self.connection.connection_errors, ChannelError):
                    raise
                except Exception as error:  # nothing was written: the message cannot be encoded
                    writer.outcomes[key] = Refusal(f"{type(error).__name__}: {error}", is_final=True)
                else:
                    writer.note_published(key)
            self._await_confirms(while_blocked=True)
        except ChannelError as error:
            failure = Refusal(str(error.reply_text or error), is_final=True)
        for key, message in messages.items():
            outcome = writer.outcomes.get(key, failure)
            if (message.routing_key, message.headers["id"]) in writer.returned:
                yield key, Refusal(NO_QUEUE.format(message), is_final=True)
            elif outcome is _NACKED and (message.exchange or _further_keys(message)):
                yield key, _PARTLY_NACKED
            else:
                yield key, outcome
        # RabbitMQ 3.10 keeps refusing on the same channel after a queue has room again.
        if failure is not None or _NACKED in writer.outcomes.values():
            writer.channel.close()
            self._writer = ConfirmedChannel(self.connection)
        writer.outcomes.clear()
        writer.returned.clear()

    def _declare(self, message: TaskMessage) -> None:
        with self.connection.channel() as channel:
            for entity in message.entities():
                entity(channel).declare()

    def _await_confirms(self, *, while_blocked: bool) -> None:
        """Wait for all confirms. Messages that a blocked broker has not read yet arrive after its alarm."""
        deadline = monotonic() + CONFIRM_TIMEOUT
        while self._writer.unconfirmed:
            if self._is_blocked and not while_blocked:
                topology.raise_blocked()
            if self._is_blocked:
                deadline = monotonic() + CONFIRM_TIMEOUT
            elif monotonic() > deadline:
                raise OperationalError(f"the broker has not confirmed a message for {CONFIRM_TIMEOUT:.0f} s")
            with suppress(TimeoutError):
                self.connection.drain_events(timeout=0.5)
            self.connection.heartbeat_check()


def _further_keys(message: TaskMessage) -> str:
    """Return the headers with which RabbitMQ routes a message to further queues; empty without any."""
    return "".join(f"{name}={message.headers[name]!r}" for name in ("CC", "BCC") if name in message.headers)


def _kind_of(message: TaskMessage) -> tuple[object, ...]:
    """Return all that RabbitMQ checks before it routes a message. Topic permissions apply to the routing key."""
    properties = message.properties
    size = len(message.body)
    return (
        message.exchange,
        message.routing_key if message.exchange else "",
        _further_keys(message),
        str(properties.get("user_id")),
        properties.get("reply_to") == "amq.rabbitmq.reply-to",
        max(size, _LARGE_BODY),
    )


def _raise_cancelled(consumer_tag: str) -> None:
    raise ConsumerCancelled(consumer_tag)
