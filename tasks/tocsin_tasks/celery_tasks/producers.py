"""Producers of the team's Celery app, which write their messages through `pipelines`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from threading import RLock
from traceback import walk_tb
from typing import Any

from amqp import spec
from amqp.exceptions import AMQPError, MessageNacked, NotFound, PreconditionFailed
from celery import Celery
from kombu.exceptions import OperationalError
from kombu.messaging import Producer

from tocsin.config import topology
from tocsin.config.queues import is_amqp
from tocsin_tasks.celery_tasks.pipelines import PIPELINES, OnError, Pipeline, is_redis_outage

Check = Callable[[Mapping[str, Any]], None]


class BrokerError(Exception):
    """Failure of the broker or of the connection to it, as opposed to one of the app's code."""

    @classmethod
    def of(cls, error: BaseException) -> BrokerError:
        """Return the failure for an error of kombu or of its transport."""
        # kombu wraps the error of a declaration.
        is_outage = is_redis_outage(error) or is_redis_outage(error.__cause__)
        kind = BrokerOutageError if is_outage else cls
        return kind(f"{type(error).__name__}: {error}")


class BrokerOutageError(BrokerError):
    """State of the broker in which it takes no messages, so that it certainly lacks this one."""


class InvalidMessageError(Exception):
    """Refusal of a message that the broker would refuse in each further attempt."""


class PipelinedProducer(Producer):
    """Producer for one thread. Only `confirm` may be called by another one."""

    def __init__(self, app: Celery) -> None:
        super().__init__(_connection_of(app))  # type: ignore[no-untyped-call]
        self._lock = RLock()
        self._pipeline = Pipeline(None)
        self._check: Check = lambda _: None
        self._on_error: OnError | None = None
        self._shapes: set[tuple[Any, ...]] = set()  # of the messages that the channel has accepted
        self._existing_queues: set[str] = set()
        self.published = 0  # number of messages

    @property
    def speaks_amqp(self) -> bool:
        """Whether the broker is RabbitMQ."""
        return bool(self.connection.transport.driver_type == "amqp")

    def probe(self) -> None:
        """Raise BrokerError unless the broker takes messages."""
        self._existing_queues.clear()
        self.revive(self.connection)  # type: ignore[no-untyped-call]
        try:
            # The broker may have closed this connection while it was idle: one more try costs nothing.
            self.connection.ensure(self, self._probe, max_retries=1, interval_start=0)()
        except Exception as error:
            raise BrokerError.of(error) from error

    def _probe(self) -> None:
        if self._pipeline.channel is not self.channel:
            self._pipeline = PIPELINES.get(self.connection.transport.driver_type, Pipeline)(self.channel)
            self._shapes.clear()
        with self._using_channel():
            self._pipeline.probe()

    @contextmanager
    def for_task(self, check: Check, on_error: OnError | None) -> Iterator[None]:
        """Send no message for whose options `check` raises, and report a later refusal to `on_error`.

        Without `on_error`, `publish` waits for the broker. Raises BrokerError instead of the errors of the broker.
        """
        self._check = check
        self._on_error = on_error
        try:
            yield
        except Exception as error:
            # The app's own code can raise the same classes, for example when it takes a lock in Redis.
            is_kombus = isinstance(error, self._broker_errors()) and _is_from_kombu(error)
            if is_kombus or isinstance(error, OperationalError):
                raise BrokerError.of(error) from error
            raise

    def publish(self, body: Any, routing_key: Any = None, *args: Any, **options: Any) -> Any:
        self._check(options | {"routing_key": routing_key})
        self.published += 1
        write = partial(self._write, body, routing_key, *args, **options)
        try:
            return write()
        except PreconditionFailed as error:
            if error.method_sig == spec.Basic.Publish:
                raise InvalidMessageError(error.reply_text) from error
            raise
        except self.connection.connection_errors:
            if self._on_error is not None:
                raise
        # As in celery beat, the task's class does not notice a cut connection.
        self.probe()
        return write()

    def _write(self, *args: Any, **options: Any) -> Any:
        declared = options.get("declare") or ()
        shape = _shape_of(options)
        with self._using_channel():
            # The first message of a shape is confirmed alone, because a refusal closes the channel.
            if is_alone := shape not in self._shapes or self._on_error is None:
                self._pipeline.confirm()
            if shape in self._shapes and all(entity.can_cache_declaration for entity in declared):
                options["declare"] = None  # kombu would copy each of them, and then find it declared
            errors: list[BaseException] = []
            self._pipeline.on_error = self._on_error or errors.append
            result = super().publish(*args, **options)  # type: ignore[no-untyped-call]
            if is_alone:
                self._pipeline.confirm()
                self._shapes.add(shape)
        if errors:
            raise BrokerError.of(errors[0]) from errors[0]
        return result

    def confirm(self) -> None:
        """Wait until the broker has accepted each message, or `on_error` has received its error."""
        with self._lock:
            try:
                self._pipeline.confirm()
            except Exception as error:
                self._pipeline.abandon(error)

    def has_queue(self, name: str) -> bool:
        """Return whether RabbitMQ has the queue, whatever its arguments."""
        if name not in self._existing_queues:
            with self._using_channel():
                channel = self.connection.channel()
                with suppress(NotFound):  # which closes the channel
                    channel.queue_declare(name, passive=True)
                    channel.close()
                    self._existing_queues.add(name)
        return name in self._existing_queues

    @contextmanager
    def _using_channel(self) -> Iterator[None]:
        with self._lock:
            try:
                yield
            except self._broker_errors() as error:
                self._pipeline.abandon(error)
                raise

    def _broker_errors(self) -> tuple[type[BaseException], ...]:
        of_transport = *self.connection.connection_errors, *self.connection.channel_errors
        return OSError, AMQPError, MessageNacked, OperationalError, *of_transport


def _shape_of(options: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the parts of a message for which RabbitMQ may refuse it, from the arguments of kombu's `publish`."""
    entities = (options.get("exchange"), *(options.get("declare") or ()))
    headers = options.get("headers") or {}
    names = (getattr(entity, "name", entity) for entity in entities)
    return *names, options.get("user_id"), type(headers.get("CC")), type(headers.get("BCC"))


def _connection_of(app: Celery) -> Any:
    """Return a connection to the app's broker that times out.

    The options are given to the connection: in the app's configuration, a setting with a prefix would hide them.
    """
    plain = app.connection_for_write()
    url = plain.as_uri()
    options = {
        **topology.transport_options(url),
        **plain.transport_options,
        **({"confirm_publish": False} if is_amqp(url) else {}),  # the pipeline reads the confirms
    }
    return app.connection_for_write(transport_options=options)


def _is_from_kombu(error: BaseException) -> bool:
    modules = "kombu.messaging", "kombu.transport", "amqp.", Pipeline.__module__
    return any(
        frame.f_globals.get("__name__", "").startswith(modules) for frame, _ in walk_tb(error.__traceback__)
    )
