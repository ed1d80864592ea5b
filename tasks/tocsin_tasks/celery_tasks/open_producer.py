"""Producers of the team's Celery app that send only while the broker takes messages.

During a memory or disk alarm RabbitMQ reads nothing more from connections that publish. It enqueues what lies there
when the alarm ends, also from connections that are closed by then. So does a Redis that was stopped for a while. A
message that was written without an answer therefore arrives later, and each further attempt would add a copy. Here a
question goes first, and the task's message is only written after the broker has answered.

Weakness: a task's message written in the moment in which an outage begins can arrive twice, with the same task ID.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from traceback import walk_tb
from typing import Any

from amqp.exceptions import AMQPError, MessageNacked, NotFound
from celery import Celery
from kombu.exceptions import OperationalError
from kombu.messaging import Producer
from kombu.pools import ProducerPool

from tocsin.config import topology
from tocsin.config.queues import NOWHERE, is_amqp


class BlockedBrokerError(OperationalError):
    """The broker has an alarm. Nothing of the task was written."""


class BrokerError(Exception):
    """Failure of the broker or of the connection to it, as opposed to one of the app's code."""


class CheckedProducer(Producer):
    """Producer that passes the options of each message to `check`, after the app has chosen its route."""

    check: Callable[[Mapping[str, Any]], None] | None = None

    def publish(self, body: Any, routing_key: Any = None, *args: Any, **options: Any) -> Any:
        if self.check is not None:
            self.check(options | {"routing_key": routing_key})
        return super().publish(body, routing_key, *args, **options)  # type: ignore[no-untyped-call]


def producer_pool(app: Celery, size: int) -> Any:
    """Return producers for the app's broker whose connections time out, and wait for RabbitMQ's confirmations.

    The options are given to the connection: in the app's configuration, a setting with a prefix would hide them.
    """
    plain = app.connection_for_write()
    url = plain.as_uri()
    options = {
        **topology.transport_options(url),
        **plain.transport_options,
        **({"confirm_publish": True} if is_amqp(url) else {}),
    }
    connections = app.connection_for_write(transport_options=options).Pool(size)
    return ProducerPool(connections, limit=size, Producer=CheckedProducer)  # type: ignore[no-untyped-call]


@contextmanager
def open_producer(pool: Any, check: Callable[[Mapping[str, Any]], None]) -> Iterator[Producer]:
    """Yield a producer of the pool, which sends no message for which `check` raises.

    Raises BrokerError if the broker is unreachable or takes no messages, also while the producer is used.
    """
    template = pool.connections.connection
    connection_errors = (
        OSError,
        AMQPError,
        MessageNacked,
        *template.connection_errors,
        *template.channel_errors,
    )
    is_open = False
    try:
        with pool.acquire(block=True) as producer:
            producer.check = None
            # The broker may have closed this connection while it was idle: one more try costs nothing.
            producer.connection.ensure(producer, _check_broker, max_retries=1, interval_start=0)(producer)
            is_open, producer.check = True, check
            yield producer
    except Exception as error:
        # The app's own code can raise the same classes, for example when it takes a lock in Redis.
        is_kombus = isinstance(error, connection_errors) and _is_from_kombu(error)
        if not is_open or is_kombus or isinstance(error, OperationalError):
            raise BrokerError(f"{type(error).__name__}: {error}") from error
        raise


def _is_from_kombu(error: BaseException) -> bool:
    return any(
        frame.f_globals.get("__name__", "").startswith(("kombu.messaging", "kombu.transport", "amqp."))
        for frame, _ in walk_tb(error.__traceback__)
    )


def speaks_amqp(producer: Producer) -> bool:
    """Return whether the broker is RabbitMQ."""
    return bool(producer.connection.transport.driver_type == "amqp")


def has_queue(producer: Producer, name: str) -> bool:
    """Return whether RabbitMQ has the queue, whatever its arguments."""
    channel = producer.connection.channel()
    try:
        channel.queue_declare(name, passive=True)
    except NotFound:  # which closes the channel
        return False
    channel.close()
    return True


def _check_broker(producer: Producer) -> None:
    """Wait for a response: of RabbitMQ to a message without a queue, of Redis to a write.

    Other brokers are skipped.
    """
    if producer.connection.transport.driver_type == "redis":
        topology.check_redis_primary(producer.channel)
    if not speaks_amqp(producer):
        return
    connection = producer.channel.connection  # py-amqp's
    connection.on_blocked = _refuse
    try:
        producer.publish("", exchange="", routing_key=NOWHERE, retry=False)  # type: ignore[no-untyped-call]
    except BlockedBrokerError:
        connection.collect()  # not closed properly: the broker reads nothing from it until the alarm ends
        raise


def _refuse(_: Any) -> None:
    raise BlockedBrokerError("the broker has a memory or disk alarm and takes no messages")
