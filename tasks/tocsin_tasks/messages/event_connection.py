"""The worker's second connection to the broker, which carries Celery's events.

This connection never reconnects by itself. If it is lost, the consumer opens both connections again.
"""

from __future__ import annotations

import logging
from typing import Any

from amqp import Connection as AmqpConnection
from amqp import RecoverableConnectionError
from celery.app.events import Events
from celery.events import EventDispatcher

logger = logging.getLogger(__name__)


class Dispatcher(EventDispatcher):  # type: ignore[misc]
    """Celery's dispatcher without retries, which would block the consumer's thread.

    Celery retries its heartbeat events without a limit. If a heartbeat of AMQP has already noticed the loss,
    kombu 5.7 makes each of these retries on the channel of the lost connection.
    """

    def send(self, *args: Any, **options: Any) -> Any:
        """Send an event, or leave it in Celery's buffer for the next connection."""
        return super().send(*args, **options | {"retry": False})


class WorkerEvents(Events):  # type: ignore[misc]
    """The attribute `events` of the worker's app."""

    dispatcher_cls = f"{__name__}:{Dispatcher.__name__}"


def raise_if_lost(dispatcher: Any) -> None:
    """Raise an error that makes Celery reconnect. Older versions of Celery do not watch this connection."""
    if dispatcher is not None and not dispatcher.connection.connected:
        raise RecoverableConnectionError("the connection for events was lost")


def pause_while_blocked(dispatcher: Any) -> None:
    """Disable Celery's dispatcher during memory and disk alarms of RabbitMQ.

    During an alarm the broker does not read from connections that publish. With enough unread events the kernel would
    close the connection, and Celery would then restart the worker's consumer.
    """
    connection = getattr(dispatcher.connection, "connection", None)
    if not dispatcher.enabled or not isinstance(connection, AmqpConnection):
        return

    def pause(_: str) -> None:
        logger.warning("task_events_paused: the broker has a memory or disk alarm")
        dispatcher.enabled = False

    def resume() -> None:
        dispatcher.enabled = True

    connection.on_blocked = pause
    connection.on_unblocked = resume
