"""Acknowledgements to the broker, sent only from the consumer's thread.

Protocol: any thread calls `settle`; the consumer's thread sends the acknowledgements in `flush`, which is scheduled
on its event loop. One cumulative ack covers the messages that are older than every unsettled one, because RabbitMQ
writes an entry to the queue's log for each ack. All others are acknowledged separately. Delivery tags belong to a
channel, so after a reconnect the acknowledgements for the old channels are dropped, and the broker delivers those
messages again.

`take` starts and stops the consumption of queues. This is applied before acknowledgements are sent, so that a message
that a cordoned worker returns is not delivered to the same worker again.

Limit: at most as many acknowledgements wait as messages were delivered, which the prefetch count bounds.
"""

from __future__ import annotations

import logging
from collections import deque
from enum import Enum
from itertools import takewhile
from typing import Any

from amqp import Channel

from tocsin_tasks.messages import redis_batches
from tocsin_tasks.messages.frames import corked

logger = logging.getLogger(__name__)


class Verdict(Enum):
    """Type of acknowledgement."""

    ACK = "ack"
    ACK_UP_TO = "ack_up_to"  # also all older messages of the channel
    REJECT = "reject"  # move the message to the dead-letter exchange, if the queue has one
    REQUEUE = "requeue"  # deliver the message again, to any worker


class Bundle:
    """Message with several runs, which is settled with the last of them. If one is requeued, all are."""

    def __init__(self, message: Any, runs: int) -> None:
        self.message = message
        self.delivery_info = message.delivery_info
        self.unsettled = runs
        self.verdict = Verdict.ACK


class Acknowledgements:
    """Queue of acknowledgements for the channels of the current connection."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Any, Verdict]] = deque()
        self._unsettled: dict[Any, dict[Any, None]] = {}  # messages by channel, the oldest first
        self._scheduled = False
        self._consumer: Any = None
        self._channel: Any = None
        self._paused: frozenset[str] = frozenset()  # names of queues that should not be consumed
        self._cancelled: dict[str, Any] = {}  # queues whose consumers were cancelled, by name
        self.dropped = 0  # acknowledgements that were dropped, because their channel was closed
        self.refusal = ""  # error if the broker refuses this worker's connection; empty while it consumes

    def attach(self, consumer: Any) -> None:
        """Use the channel of a new connection from now on."""
        self._consumer = consumer
        self._channel = consumer.connection.default_channel
        if self._channel not in self._unsettled:
            self._unsettled = {self._channel: {}}
        # A flush that was scheduled on the previous event loop may never run.
        self._scheduled = False
        self._send_all()
        self._cancelled = {}  # a new connection consumes all queues
        self._schedule()

    def add_channel(self, channel: Any) -> None:
        """Accept the messages of another channel of this connection."""
        self._unsettled[channel] = {}

    def expect(self, message: Any) -> None:
        """Record a received message, so that no cumulative ack covers it early. Consumer's thread only."""
        self._unsettled.get(message.channel, {})[message] = None

    def settle(self, message: Any, verdict: Verdict) -> None:
        """Acknowledge a message; any thread. A notification (a message without channel) needs no acknowledgement."""
        if isinstance(bundle := message, Bundle):  # only the executor's thread settles its runs
            bundle.unsettled -= 1
            if verdict is not Verdict.ACK:
                bundle.verdict = verdict
            if bundle.unsettled:
                return
            message = bundle.message
            verdict = bundle.verdict
        if message.channel is None:
            return
        self._waiting.append((message, verdict))
        self._schedule()

    def set_consuming(self, queues: frozenset[str], *, consume: bool) -> None:
        """Start or stop consuming these queues; always called from the same thread."""
        paused = self._paused - queues if consume else self._paused | queues
        if paused != self._paused:
            self._paused = paused
            self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled and self._consumer is not None:
            self._scheduled = True
            self._consumer.call_soon(self.flush)

    def flush(self) -> None:
        """Apply the last `take` and send all acknowledgements. Consumer's thread only."""
        self._scheduled = False  # first, so that later calls of `settle` schedule the next flush
        paused = self._paused
        if paused != self._cancelled.keys():
            self._update_consumer(self._consumer.task_consumer, paused)
        self._send_all()

    def _update_consumer(self, consumer: Any, paused: frozenset[str]) -> None:
        """Cancel the consumers of paused queues, and start those of resumed queues."""
        for queue in list(consumer.queues):
            if queue.name in paused:
                consumer.cancel_by_queue(queue.name)
                self._cancelled[queue.name] = queue
        resumed = self._cancelled.keys() - paused
        for name in resumed:
            consumer.add_queue(self._cancelled.pop(name))
        if resumed:
            consumer.consume()

    def _send_all(self) -> None:
        try:
            with corked(getattr(self._channel, "connection", None)):
                self._send_each()
        except OSError as error:
            # The connection is lost; see `_send`.
            logger.debug("acknowledgements_lost error=%r formerly=answers_not_sent", error)

    def _send_each(self) -> None:
        verdicts = dict(self._waiting.popleft() for _ in range(len(self._waiting)))
        newest = []
        if getattr(self._channel, "ack_emulation", False):  # only Redis has this attribute
            self._send_to_redis(verdicts)
        for channel, unsettled in self._unsettled.items():
            if not isinstance(channel, Channel):  # only AMQP has cumulative acks
                continue
            settled_first = takewhile(verdicts.__contains__, unsettled)
            covered = [m for m in settled_first if verdicts[m] is Verdict.ACK]
            for message in covered:
                del verdicts[message], unsettled[message]
            newest += covered[-1:]
        for message, verdict in verdicts.items():
            self._unsettled.get(message.channel, {}).pop(message, None)
            self._send(message, verdict)
        for message in newest:
            self._send(message, Verdict.ACK_UP_TO)

    def _send_to_redis(self, verdicts: dict[Any, Verdict]) -> None:
        """Send and remove the acks of the current channel."""
        acked = [
            m for m, verdict in verdicts.items() if verdict is Verdict.ACK and m.channel is self._channel
        ]
        for message in acked:
            del verdicts[message]
            self._unsettled[self._channel].pop(message, None)
        try:
            if acked:
                redis_batches.acknowledge(self._channel, acked)
        except Exception as error:  # see `_send`
            self.dropped += len(acked)
            logger.debug("acknowledgements_lost error=%r formerly=answers_not_sent", error)

    def _send(self, message: Any, verdict: Verdict) -> None:
        if message.channel not in self._unsettled:
            self.dropped += 1
            return
        try:
            _send(message, verdict)
        except Exception as error:
            # The connection is lost. Reading from it fails as well, which starts the reconnect.
            self.dropped += 1
            logger.debug("acknowledgement_lost error=%r formerly=answer_not_sent", error)


def _send(message: Any, verdict: Verdict) -> None:
    match verdict:
        case Verdict.ACK:
            message.ack()
        case Verdict.ACK_UP_TO:
            message.ack(multiple=True)
        case Verdict.REJECT:
            message.reject(requeue=False)
        case Verdict.REQUEUE:
            message.reject(requeue=True)
