"""Publish through kombu, for brokers without publisher confirms (the embedded Redis-compatible one).

The transport's response to the write counts as the confirm. On Redis, kombu only builds the messages, and one
command writes all those of a queue.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Sequence
from itertools import islice
from typing import Any

from kombu.messaging import Producer
from kombu.utils.json import dumps

from beatshard.publishing.encoding import body, headers, reply_to
from beatshard.publishing.publisher import PendingMessage, ThreadedPublisher, in_turn
from tocsin.config import topology
from tocsin.config.settings import Settings
from tocsin.runtime import crash_points
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.telemetry.liveness import note_progress

log = logging.getLogger(__name__)
_BATCH = 200  # messages
_IDLE = 0.5  # seconds


class KombuPublisher(ThreadedPublisher):
    """Publisher with one connection that sends one batch after another."""

    def __init__(self, urls: Sequence[str], *, spread: int = 1, settings: Settings | None = None) -> None:
        super().__init__(spread)
        self._settings = settings or Settings()
        self._urls = in_turn(urls)
        self._pending: deque[PendingMessage] = deque()
        self._connection: Any = None
        self._producer: Any = None
        self._built: dict[str, list[str]] = defaultdict(list)  # messages for Redis, by key

    @property
    def connected(self) -> bool:
        return self._producer is not None

    def _connect(self) -> None:
        url = next(self._urls)
        self._connection = topology.connection(self._settings, url)
        self._connection.connect()
        self._producer = Producer(self._connection.default_channel)  # type: ignore[no-untyped-call]
        if url.startswith(topology.REDIS):
            self._connection.default_channel._put = self._collect
        log.info("publisher_connected broker=%s", self._connection.as_uri())

    def _disconnect(self) -> None:
        connection = self._connection
        self._connection = None
        self._producer = None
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
            self._pending.extend(self._messages(pending))
        while self._pending and not self._stopping.is_set():
            batch = list(islice(self._pending, _BATCH))
            self._built.clear()
            for message, _ in batch:
                self._publish(message.queue, *message.runs)
            for key, messages in self._built.items():
                with self._connection.default_channel.conn_or_acquire() as client:
                    client.lpush(key, *messages)
            for _ in batch:
                crash_points.point("after-publish-before-confirm")
                message, pending = self._pending.popleft()
                self._settle(pending, len(message.runs))
            note_progress()

    def _collect(self, queue: str, message: dict[str, Any], **_: Any) -> None:
        key = self._connection.default_channel._q_for_pri(queue, 0)
        self._built[key].append(dumps(message))  # type: ignore[no-untyped-call]

    def _publish(self, queue: str, run: QueuedRun, *more: QueuedRun) -> None:
        message_headers = headers(run)
        self._producer.publish(
            body(run, *more),
            routing_key=queue,
            headers=message_headers,
            kwargsrepr=message_headers["kwargsrepr"],  # Celery also sends it as a property
            correlation_id=run.run_id,
            reply_to=reply_to(),
            serializer="json",
            delivery_mode=2,
            priority=0,
        )
