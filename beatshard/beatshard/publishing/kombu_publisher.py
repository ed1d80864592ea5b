"""Publish through kombu, for brokers without publisher confirms (the embedded Redis-compatible one).

The transport's response to the write counts as the confirm. Slower than the AMQP path, but sufficient for one
machine.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from typing import Any

from kombu.connection import Connection
from kombu.messaging import Producer

from beatshard.publishing.encoding import body, headers, queue_of, reply_to
from beatshard.publishing.publisher import PendingBatch, ThreadedPublisher, in_turn
from tocsin.config import topology
from tocsin.config.settings import Settings
from tocsin.runtime import crash_points
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.telemetry.liveness import note_progress

log = logging.getLogger(__name__)
_IDLE = 0.5  # seconds


class KombuPublisher(ThreadedPublisher):
    """Publisher with one connection that sends one message after another."""

    def __init__(self, urls: Sequence[str], *, spread: int = 1, settings: Settings | None = None) -> None:
        super().__init__()
        self._settings = settings or Settings()
        self._urls = in_turn(urls)
        self._spread = spread
        self._pending: deque[tuple[QueuedRun, PendingBatch]] = deque()
        self._connection: Any = None
        self._producer: Any = None

    @property
    def connected(self) -> bool:
        return self._producer is not None

    def _connect(self) -> None:
        url = next(self._urls)
        self._connection = Connection(url, **topology.connection_arguments(self._settings, url))  # type: ignore[no-untyped-call]
        self._connection.connect()
        self._producer = Producer(self._connection.default_channel)  # type: ignore[no-untyped-call]
        log.info("publisher_connected broker=%s", self._connection.as_uri())

    def _disconnect(self) -> None:
        connection, self._connection, self._producer = self._connection, None, None
        if connection is not None:
            try:
                connection.release()
            except Exception as error:
                log.debug("broker_not_closed error=%s", error)

    def _round(self) -> None:
        if not self._pending:
            pending = self._backlog.get(_IDLE)
            if pending is None:
                return
            self._pending.extend((run, pending) for run in pending[0].runs)
        while self._pending and not self._stopping.is_set():
            run, pending = self._pending[0]
            message_headers = headers(run)
            self._producer.publish(
                body(run),
                routing_key=queue_of(run, self._spread),
                headers=message_headers,
                kwargsrepr=message_headers["kwargsrepr"],  # Celery also sends it as a property
                correlation_id=run.run_id,
                reply_to=reply_to(),
                serializer="json",
                delivery_mode=2,
                priority=0,
            )
            crash_points.point("after-publish-before-confirm")
            note_progress()
            self._pending.popleft()
            self._settle(pending)
