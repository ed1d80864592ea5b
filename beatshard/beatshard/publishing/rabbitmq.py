"""Publish to RabbitMQ with pipelined confirms, over one connection in one thread.

Messages are written as pre-built frames, up to `window` of them unconfirmed; acks and nacks come back by delivery
tag, for one message or for all up to a tag. Every message is mandatory: one without a queue is returned before its
ack.

After a nack or a return it is certain that the broker does not have the message. It is set aside and sent again after
a pause, with its queue declared again and on a new channel (RabbitMQ 3.10 keeps refusing on the same channel after a
limit is lifted); other messages continue. After any other failure (no confirm in time, an error of the channel or
connection) the state of all unconfirmed messages is unknown: the connection is closed, and they are published again
in order on the next one. A late confirm cannot be mistaken for that of another message, because a new channel starts
its tags at 1.

`connection.blocked` (the broker is low on memory or disk) pauses the writes and the confirm timeout until the broker
unblocks. A blocked broker does not read from the connection. So a queue is declared only while no message is
unconfirmed: otherwise the declaration could wait for ever.

Weakness: a queue that refuses for long keeps its runs in the backlog, whose limit pauses the firing of all runs.
"""

from __future__ import annotations

import logging
import socket
from collections import Counter, OrderedDict, deque
from collections.abc import Sequence
from typing import Any

from kombu.connection import Connection

from beatshard.publishing.encoding import frames
from beatshard.publishing.publisher import PendingMessage, ThreadedPublisher, in_turn
from tocsin.clock import monotonic
from tocsin.config import topology
from tocsin.config.queues import QUEUES
from tocsin.config.settings import Settings
from tocsin.runtime import crash_points
from tocsin.telemetry.liveness import unlimited_wait

FIRST_PAUSE = 0.1  # seconds
MAX_PAUSE = 5.0  # seconds
_CALM = 2 * MAX_PAUSE  # seconds without a refusal after which the pause is reset


class ReturnedMessages[T]:
    """Refused items in order. Times are monotonic seconds; used by one thread."""

    def __init__(self) -> None:
        self._items: list[T] = []
        self._retry_at: float | None = None
        self._pause = FIRST_PAUSE
        self._refused_at = float("-inf")

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: T, now: float) -> None:
        """Add an item that has just been refused."""
        if now - self._refused_at > _CALM:
            self._pause = FIRST_PAUSE
        self._refused_at = now
        self._items.append(item)
        if self._retry_at is None:
            self._retry_at = now + self._pause
            self._pause = min(2 * self._pause, MAX_PAUSE)

    def due(self, now: float) -> list[T]:
        """Remove and return the items to try again now."""
        if self._retry_at is None or now < self._retry_at:
            return []
        items = self._items
        self._items = []
        self._retry_at = None
        return items


log = logging.getLogger(__name__)
_CHUNK = 200  # messages per write
_IDLE = 0.5  # seconds to wait for a batch before the connection is served


class UnknownOutcome(Exception):
    """Messages may or may not have reached the broker: close the connection and publish them again."""


class RabbitPublisher(ThreadedPublisher):
    """Publisher to the first reachable of `urls`; each tier of a pool is spread over `spread` queues."""

    def __init__(
        self,
        urls: Sequence[str],
        *,
        window: int,
        confirm_timeout: float,
        spread: int = 1,
        settings: Settings | None = None,
    ) -> None:
        super().__init__(spread)
        self._settings = settings or Settings()
        self._urls = in_turn(urls)
        self._url = ""
        self._window = window
        self._confirm_timeout = confirm_timeout
        self._pending: deque[PendingMessage] = deque()
        self._sent: OrderedDict[int, tuple[PendingMessage, float]] = OrderedDict()
        self._set_aside: ReturnedMessages[PendingMessage] = ReturnedMessages()
        self._returned: Counter[str] = Counter()  # by run ID; their acks are still to come
        self._declared: set[str] = set()
        self._blocked_since: float | None = None
        self._unblocked_at = 0.0  # when the broker last accepted messages again
        self._tag = 0
        self._renew = False  # replace the channel as soon as no message is unconfirmed
        self._connection: Any = None
        self._channel: Any = None

    @property
    def connected(self) -> bool:
        return self._channel is not None

    @property
    def blocked(self) -> bool:
        """Return whether the broker accepts no messages at present."""
        return self._blocked_since is not None

    def _connect(self) -> None:
        self._url = next(self._urls)
        arguments = topology.connection_arguments(self._settings, self._url)
        options = arguments["transport_options"]
        options |= {"on_blocked": self._on_blocked, "on_unblocked": self._on_unblocked}
        # A blocked broker does not read, and the kernel would close the connection after this timeout. Heartbeats and
        # the confirm timeout detect a broker that is gone.
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            options["socket_settings"] = options.get("socket_settings", {}) | {socket.TCP_USER_TIMEOUT: 0}
        connection = Connection(  # type: ignore[no-untyped-call]
            self._url,
            heartbeat=topology.HEARTBEAT,
            **arguments,
        )
        connection.connect()  # type: ignore[no-untyped-call]
        self._connection = connection.connection
        self._declared.clear()
        self._declare(QUEUES.values())
        self._open_channel()
        log.info("publisher_connected broker=%s", connection.as_uri())

    def _open_channel(self) -> None:
        channel = self._connection.channel()
        channel.events["basic_ack"].add(self._on_ack)
        channel.events["basic_nack"].add(self._on_nack)
        channel.events["basic_return"].add(self._on_return)
        channel.confirm_select()
        self._tag = 0
        self._channel = channel
        self._renew = False

    def _disconnect(self) -> None:
        """Close, and put all unconfirmed messages back to the front in their order."""
        self._pending.extendleft(item for item, _ in reversed(self._sent.values()))
        self._sent.clear()
        self._returned.clear()
        self._blocked_since = None
        connection = self._connection
        self._connection = None
        self._channel = None
        if connection is not None:
            try:
                connection.collect()
            except Exception as error:
                log.debug("broker_not_closed error=%s", error)

    def _round(self) -> None:
        if retries := self._set_aside.due(monotonic()):
            self._pending.extendleft(reversed(retries))
            self._renew = True
        if self._renew and not self._sent and not self.blocked:
            self._channel.close()
            self._open_channel()
        room = self._window - len(self._sent)
        if room > 0 and not self.blocked and not self._renew:
            self._fetch(room, wait=not self._sent and not self._set_aside)
            self._send(room)
        self._drain()
        self._check_confirms()
        self._connection.heartbeat_tick()

    def _fetch(self, room: int, *, wait: bool) -> None:
        timeout = _IDLE if wait and not self._pending else 0.0
        while len(self._pending) < room:
            pending = self._backlog.get(timeout)
            if pending is None:
                return
            self._pending.extend(self._messages(pending))
            timeout = 0.0

    def _send(self, room: int) -> None:
        while chunk := self._next(min(room, _CHUNK)):
            room -= len(chunk)
            now = monotonic()
            # Registered before the write: if it fails half-way, all of these messages must be sent again.
            for item in chunk:
                self._tag += 1
                self._sent[self._tag] = (item, now)
            channel_id = self._channel.channel_id
            data = b"".join(frames(runs[0], queue, channel_id, runs[1:]) for (queue, runs), _ in chunk)
            with unlimited_wait():  # a blocked broker does not read
                self._connection.transport.write(data)
            crash_points.point("after-publish-before-confirm")

    def _next(self, limit: int) -> list[PendingMessage]:
        """Return the messages to write now.

        Empty while a queue has to be declared and other messages are unconfirmed.
        """
        chunk: list[PendingMessage] = []
        while self._pending and len(chunk) < limit:
            queue = self._pending[0][0].queue
            if queue not in self._declared:
                if chunk or self._sent:
                    break
                self._declare([queue])
            chunk.append(self._pending.popleft())
        return chunk

    def _declare(self, names: Any) -> None:
        topology.declare(self._connection, self._url, names)
        self._declared.update(names)

    def _drain(self) -> None:
        """Wait briefly for a confirm, then process all that have arrived. Also handles heartbeats and a close."""
        timeout = _IDLE if self.blocked else 0.02 if self._sent or self._set_aside else 0.001
        while True:
            try:
                self._connection.drain_events(timeout=timeout)
            except TimeoutError:
                return
            timeout = 0.001

    def _check_confirms(self) -> None:
        oldest = next(iter(self._sent.values()), None)
        if oldest is None or self.blocked:
            return
        if monotonic() - max(oldest[1], self._unblocked_at) > self._confirm_timeout:
            raise UnknownOutcome(f"no confirm within {self._confirm_timeout} s")

    def _remove_sent(self, tag: int, multiple: bool) -> list[PendingMessage]:
        """Remove and return the messages that an ack or nack is about."""
        if multiple:
            tags = []
            for sent in self._sent:
                if sent > tag:
                    break
                tags.append(sent)
        else:
            tags = [tag] if tag in self._sent else []
        return [self._sent.pop(sent)[0] for sent in tags]

    def _on_ack(self, tag: int, multiple: bool) -> None:
        for message, pending in self._remove_sent(tag, multiple):
            if self._returned and self._returned[run_id := message.runs[0].run_id]:
                self._returned[run_id] -= 1
                self._set_aside.add((message, pending), monotonic())
            else:
                self._settle(pending, len(message.runs))

    def _on_nack(self, tag: int, multiple: bool) -> None:
        refused = self._remove_sent(tag, multiple)
        self.counts.refused += len(refused)
        for item in refused:
            self._set_aside.add(item, monotonic())

    def _on_return(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        """Count the returned message; the ack that follows it does not mean success."""
        self.counts.returned += 1
        self._returned[message.properties["correlation_id"]] += 1
        if routing_key in self._declared:
            self._declared.discard(routing_key)
            log.warning("message_returned queue=%s: the queue was deleted and is declared again", routing_key)

    def _on_blocked(self, reason: str) -> None:
        if self._blocked_since is None:
            self._blocked_since = monotonic()
            self.counts.blocked += 1
            log.warning("publisher_blocked waiting=%d", self.backlog)

    def _on_unblocked(self) -> None:
        if self._blocked_since is not None:
            self._unblocked_at = monotonic()
            log.warning(
                "publisher_unblocked duration_s=%.1f formerly=publisher_goes_on",
                self._unblocked_at - self._blocked_since,
            )
            self._blocked_since = None
