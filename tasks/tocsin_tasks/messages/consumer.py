"""Celery consumer and bootstep of the worker.

The consumer omits Celery features that tocsin does not use: gossip and mingle, whose traffic grows with the square of
the number of workers, and native delayed delivery, which declares 28 quorum queues. It rejects messages whose body or
headers cannot be read, while Celery's own consumer acks them.

`ExecutorStep` starts the executor before the consumer, and drains it after the consumer has stopped, under both
`tocsin worker` and `celery worker`. During the drain the consumer's thread sends acknowledgements and keeps the
connection alive. If the connection is lost, the broker delivers the unacknowledged messages to other workers, which
cannot claim those runs again.
"""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from functools import partial
from typing import Any

from amqp import ConsumerCancelled
from amqp.exceptions import ChannelError
from celery import bootsteps
from celery.exceptions import WorkerShutdown
from celery.worker import state
from celery.worker.consumer import Consumer

from tocsin.config.queues import is_amqp
from tocsin_tasks.messages import event_connection, frames, redis_batches
from tocsin_tasks.messages.channels import ChannelConsumers
from tocsin_tasks.messages.strategy import record_dead_message

CHECK_SECONDS = 2.0
EVENT_SECONDS = 0.5
REFUSED_SECONDS = 2.0

logger = logging.getLogger(__name__)


class TocsinConsumer(Consumer):  # type: ignore[misc]
    """Celery's consumer without gossip, mingle and delayed delivery."""

    class Blueprint(Consumer.Blueprint):  # type: ignore[misc]
        """Steps of the consumer."""

        default_steps = tuple(
            step
            for step in Consumer.Blueprint.default_steps
            if not step.endswith((":Gossip", ":DelayedDelivery", ":Agent"))
        )

    def __init__(self, *args: Any, worker_options: dict[str, Any] | None = None, **kwargs: Any) -> None:
        options = {**(worker_options or {}), "without_mingle": True, "without_gossip": True}
        super().__init__(*args, worker_options=options, **kwargs)

    def connect(self) -> Any:
        """Connect, and declare the queues before they are consumed."""
        # Celery before 5.7 keeps the lost connection here, so the worker would count as connected.
        self.connection = None
        connection = super().connect()
        try:
            self.app.declare(connection)
        except BaseException:
            connection.collect()
            raise
        # Quorum queues refuse a global prefetch count, which Celery before 5.5 would set.
        connection.transport.qos_semantics_matches_spec = lambda _: True
        if is_amqp(self.app.settings.broker_urls[0]):
            self.app.amqp.Consumer = partial(ChannelConsumers, on_channel=self._prepare_channel)
        read = frames.reader(connection.connection)
        if read is not None and self.hub:
            self.hub.add_reader(connection.connection.sock, read)  # instead of kombu's
        elif connection.transport.driver_type == "amqp":
            logger.info(
                "fast_reader_disabled: py-amqp reads the messages, as always with TLS; this costs more CPU"
            )
        return connection

    def ensure_connected(self, conn: Any) -> Any:
        """Connect, and retry until this worker is stopped. Celery would only notice a stop of the whole process."""

        def log_failure(error: Exception, seconds: float) -> None:
            logger.error("broker_unreachable: Cannot connect to %s: %s", conn.as_uri(), error)

        self.raise_if_stopped()
        conn.ensure_connection(log_failure, callback=self.raise_if_stopped)
        self.first_connection_attempt = False
        return conn

    def raise_if_stopped(self) -> None:
        """Raise the exception that ends Celery's worker."""
        state.maybe_shutdown()
        if self.app.exit_code is not None:
            raise WorkerShutdown(self.app.exit_code)

    def _prepare_channel(self, channel: Any) -> None:
        channel.basic_qos(0, self.initial_prefetch_count, False)
        self.app.acks.add_channel(channel)

    def on_connection_error_before_connected(self, exc: Exception) -> None:
        """Wait before the next attempt if the broker refuses the connection: Celery only waits if it is unreachable.

        Common causes are a wrong password and an unknown virtual host. A shutdown takes effect after the wait.
        """
        self._wait_after(exc)

    def on_connection_error_after_connected(self, exc: Exception) -> None:
        """Wait also if the broker refuses an operation on an open connection, such as consuming from a queue."""
        # With Redis, kombu 5.7 crashes if it returns held messages through the lost connection. The executor still
        # has their runs, and the visibility timeout returns the messages.
        for channel in getattr(getattr(self.connection, "_transport", None), "channels", ()):
            channel.do_restore = False
        super().on_connection_error_after_connected(exc)
        if isinstance(exc, self.connection_errors) and not isinstance(exc, ChannelError):
            return  # the connection was lost: reconnect immediately
        self._wait_after(exc)

    def _wait_after(self, exc: Exception) -> None:
        self.app.acks.refusal = " ".join(str(exc).split()) or type(exc).__name__
        logger.warning(
            "broker_refused broker=%s error=%s formerly=broker_refuses", self.conninfo.as_uri(), exc
        )
        time.sleep(REFUSED_SECONDS)

    def register_with_event_loop(self, hub: Any) -> None:
        """Schedule the periodic checks and the sending of task events."""
        self.app.acks.refusal = ""
        super().register_with_event_loop(hub)
        if getattr(self.task_consumer.channel, "ack_emulation", False):  # only Redis has this attribute
            consumer = self.task_consumer
            consumer.on_message = redis_batches.with_backlog(consumer.on_message, consumer.accept)
        if self.event_dispatcher is not None:
            event_connection.pause_while_blocked(self.event_dispatcher)
        hub.on_tick.add(self.raise_if_stopped)
        hub.call_repeatedly(CHECK_SECONDS, self.check_consumers)
        hub.call_repeatedly(CHECK_SECONDS, lambda: event_connection.raise_if_lost(self.event_dispatcher))
        hub.call_repeatedly(EVENT_SECONDS, self.send_events)

    def send_events(self) -> None:
        """Send the executor's task events, for Flower and similar tools."""
        executor = self.app.executor
        if executor is not None:
            executor.observer.events.send(self.event_dispatcher)

    def check_consumers(self) -> None:
        """Raise ConsumerCancelled, which makes Celery reconnect, if the broker has cancelled a consumer.

        The broker cancels it when the queue is deleted, and sends one notification, which Celery misses while it
        starts its event loop.
        """
        for consumer in getattr(self.task_consumer, "consumers", ()):
            for tag in consumer._active_tags.values():
                if tag not in consumer.channel.callbacks:
                    raise ConsumerCancelled(tag, (60, 30))

    def on_decode_error(self, message: Any, exc: Exception) -> None:
        """Reject a message that cannot be decoded; the broker may move it to a dead-letter exchange."""
        record_dead_message(self.app, message, f"it cannot be decoded ({type(exc).__name__})")
        message.reject_log_error(logger, self.connection_errors)

    def on_unknown_message(self, body: Any, message: Any) -> None:
        """Reject a message that is not a Celery task message."""
        record_dead_message(self.app, message, "it is not a task message")
        message.reject_log_error(logger, self.connection_errors)

    def on_unknown_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Reject a task that this worker does not know."""
        record_dead_message(self.app, message, f"unknown task {message.headers.get('task')!r:.100}")
        message.reject_log_error(logger, self.connection_errors)


class ExecutorStep(bootsteps.StartStopStep):  # type: ignore[misc]
    """Bootstep that starts and stops the executor with the worker."""

    requires = ("celery.worker.components:Pool",)

    def start(self, worker: Any) -> None:
        """Start the executor, before the consumer starts."""
        worker.app.add_queues_of_apps()
        worker.app.start_executor(tuple(worker.app.amqp.queues.consume_from))

    def stop(self, worker: Any) -> None:
        """Drain the executor, and send acknowledgements meanwhile."""
        worker.app.stop_executor(lambda: self._meanwhile(worker))

    terminate = stop

    @staticmethod
    def _meanwhile(worker: Any) -> None:
        worker.app.acks.flush()
        if state.should_terminate not in (None, False):  # Celery's cold shutdown
            worker.app.abort_drain()
        connection = worker.consumer.connection
        if connection is None or not connection.supports_heartbeats:
            return
        with suppress(*connection.connection_errors, *connection.channel_errors, TimeoutError):
            connection.heartbeat_check()
            connection.drain_events(timeout=0.001)
