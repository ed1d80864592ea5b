"""The loss of the connection for events never blocks the consumer's thread."""

from __future__ import annotations

import socket

import pytest
from celery.worker.heartbeat import Heart
from kombu.asynchronous.timer import Timer

from tocsin.config.settings import Settings
from tocsin_tasks.app import make_app
from tocsin_tasks.messages.event_connection import raise_if_lost

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.fixture
def dispatcher(rabbitmq_vhost):
    """Provide a worker's dispatcher that has sent one event, and then lost its connection."""
    with (
        make_app(Settings(broker_url=rabbitmq_vhost)) as app,
        app.connection_for_write(heartbeat=10) as connection,
        app.events.Dispatcher(connection) as dispatcher,
    ):
        dispatcher.send("worker-online")
        raise_if_lost(dispatcher)
        connection.connection.sock.shutdown(socket.SHUT_RDWR)
        yield dispatcher


def test_heartbeat_event_waits_for_the_next_dispatcher(dispatcher):
    lost = dispatcher.connection.connection
    with pytest.raises(ConnectionError):
        lost.send_heartbeat()
    assert dispatcher.connection.connection is not lost  # as in Celery's next check of the heartbeat
    Heart(Timer(), dispatcher).start()
    assert [event["type"] for event, *_ in dispatcher._outbound_buffer] == ["worker-online"]


def test_failed_event_makes_the_consumer_reconnect(dispatcher):
    Heart(Timer(), dispatcher).start()
    with pytest.raises(dispatcher.connection.connection_errors, match="for events was lost"):
        raise_if_lost(dispatcher)
