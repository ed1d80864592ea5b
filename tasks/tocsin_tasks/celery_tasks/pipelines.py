"""Messages of Celery tasks that are written without waiting for the broker, and confirmed together.

During a memory or disk alarm RabbitMQ reads nothing more from connections that publish. It enqueues the unread
messages when the alarm ends, also from connections that are closed by then. So does a Redis that was stopped for a
while. Each further attempt would add a copy, so a probe precedes the messages of a batch.

Weakness: the messages of the batch in which an outage begins can arrive twice, with the same task IDs.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import nullcontext
from itertools import takewhile
from types import SimpleNamespace
from typing import Any

from amqp import spec
from amqp.exceptions import FrameSyntaxError, MessageNacked, RecoverableConnectionError
from amqp.method_framing import frame_writer
from amqp.serialization import dumps
from kombu.exceptions import EncodeError

from tocsin.config import topology

OnError = Callable[[BaseException], None]
# RabbitMQ closes the channel of a message over one of its limits, so such a message is confirmed alone.
LARGE_BODY = 65_536  # bytes
LONG_EXPIRATION = 365 * 86_400_000  # milliseconds
_METHOD_FRAME = 1


class Pipeline:
    """Unconfirmed messages of a kombu channel. This base class is for brokers whose writes wait for a response."""

    def __init__(self, channel: Any) -> None:
        self.channel = channel
        self.on_error: OnError = _raise  # of the messages that are written from now on

    def probe(self) -> None:
        """Wait for a response of the broker to a write without effect."""

    def confirm(self) -> None:
        """Wait until the broker has accepted or refused each message. Raises the errors of the connection."""

    def abandon(self, error: BaseException) -> None:
        """Report an error of the channel for all unconfirmed messages."""


class AmqpPipeline(Pipeline):
    """Pipeline that collects py-amqp's frames, writes them together, and then reads RabbitMQ's confirms."""

    def __init__(self, channel: Any) -> None:
        super().__init__(channel)
        self._tag = 0
        self._unconfirmed: dict[int, OnError] = {}  # by delivery tag
        self._frames = bytearray()
        self._add_frames = frame_writer(channel.connection, SimpleNamespace(write=self._frames.extend))
        channel.basic_publish = self._publish
        self._probe_channel = topology.probe_channel(channel.connection)
        channel.connection.on_blocked = topology.raise_blocked
        channel.events["basic_ack"].add(self._remove)
        channel.events["basic_nack"].add(self._on_nack)
        channel.confirm_select()

    def probe(self) -> None:
        topology.check_no_alarm(self._probe_channel)

    def confirm(self) -> None:
        if self._frames:
            frames = bytes(self._frames)
            self._frames.clear()
            self.channel.connection.transport.write(frames)
        while self._unconfirmed:
            self.channel.connection.drain_events()

    def abandon(self, error: BaseException) -> None:
        unconfirmed = self._unconfirmed
        self._unconfirmed = {}
        self._frames.clear()
        if (connection := self.channel.connection) is not None:
            connection.collect()  # not closed properly, because a blocked broker would not respond
        for on_error in unconfirmed.values():
            on_error(error)

    def _publish(
        self, message: Any, exchange: str, routing_key: str, mandatory: bool, immediate: bool, **_: Any
    ) -> None:
        if self.channel.connection is None:
            raise RecoverableConnectionError("the connection is closed")
        expiration = int(message.properties.get("expiration") or 0)
        if is_alone := len(message.body) > LARGE_BODY or not 0 <= expiration <= LONG_EXPIRATION:
            self.confirm()
        start = len(self._frames)
        try:
            arguments = dumps("Bssbb", (0, exchange, routing_key, mandatory, immediate))
            self._add_frames(_METHOD_FRAME, self.channel.channel_id, spec.Basic.Publish, arguments, message)
        except FrameSyntaxError as error:
            raise EncodeError(str(error)) from error
        if len(self._frames) - start - len(message.body) > self.channel.connection.frame_max:
            del self._frames[start:]
            raise EncodeError("the headers do not fit into a frame of AMQP")
        self._tag += 1
        self._unconfirmed[self._tag] = self.on_error
        if is_alone:
            self.confirm()

    def _remove(self, tag: int, multiple: bool) -> list[OnError]:
        tags = list(takewhile(tag.__ge__, self._unconfirmed)) if multiple else [tag]
        return [self._unconfirmed.pop(tag) for tag in tags if tag in self._unconfirmed]

    def _on_nack(self, tag: int, multiple: bool) -> None:
        for on_error in self._remove(tag, multiple):
            on_error(MessageNacked("the queue has refused it"))


class RedisPipeline(Pipeline):
    """Pipeline that collects kombu's commands, and sends them in one round trip."""

    def __init__(self, channel: Any) -> None:
        super().__init__(channel)
        self._commands = channel.client.pipeline(transaction=False)
        self._error_handlers: list[OnError] = []  # one for each command
        self._write, channel._put = channel._put, self._put

    def probe(self) -> None:
        from redis import ResponseError  # workers with RabbitMQ do without redis-py

        try:
            # The key does not exist, so nothing is written. A full server refuses the command nevertheless.
            self.channel.client.lpushx("tocsin-probe", "")
        except ResponseError as error:
            if is_redis_outage(error):
                raise
            topology.check_redis_primary(self.channel)  # the user has only the rights that kombu needs

    def confirm(self) -> None:
        if not self._error_handlers:
            return
        responses = self._commands.execute(raise_on_error=False)
        handlers = self._error_handlers
        self._error_handlers = []
        for on_error, response in zip(handlers, responses, strict=True):
            if isinstance(response, Exception):
                on_error(response)

    def abandon(self, error: BaseException) -> None:
        handlers = self._error_handlers
        self._error_handlers = []
        self._commands.reset()
        for on_error in handlers:
            on_error(error)

    def _put(self, *args: Any, **options: Any) -> None:
        self.channel.conn_or_acquire = lambda: nullcontext(self._commands)
        try:
            self._write(*args, **options)
        finally:
            del self.channel.conn_or_acquire
            self._error_handlers += [self.on_error] * (len(self._commands) - len(self._error_handlers))


PIPELINES: dict[str, type[Pipeline]] = {
    "amqp": AmqpPipeline,
    "redis": RedisPipeline,
}  # by kombu's driver type


def is_redis_outage(error: BaseException | None) -> bool:
    """Return whether the error is from a Redis that is full or read-only."""
    errors = sys.modules.get("redis.exceptions")  # workers with RabbitMQ do without redis-py
    return errors is not None and isinstance(error, errors.OutOfMemoryError | errors.ReadOnlyError)


def _raise(error: BaseException) -> None:
    raise error
