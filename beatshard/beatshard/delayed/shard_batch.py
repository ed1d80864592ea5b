"""Parked messages, split by the shard that stores them."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from beatshard import metrics
from beatshard.delayed import envelope
from beatshard.delayed.envelope import EnvelopeError, Revocation
from tocsin.config.settings import Settings
from tocsin.store.dead_letters import dead_messages
from tocsin.store.dead_letters.dead_messages import DeadMessage
from tocsin.store.delayed import parking, partition_of_task
from tocsin.store.delayed.parking import ParkedTask
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import Connection

log = logging.getLogger(__name__)


@dataclass(slots=True)
class ShardBatch:
    """Messages for one shard."""

    queue: str
    tasks: list[ParkedTask] = field(default_factory=list)
    revoked_ids: list[str] = field(default_factory=list)
    # Each with the number of tasks before it: a revocation of stamps spares the tasks that were sent after it.
    revoked_stamps: list[tuple[int, list[str]]] = field(default_factory=list)
    unreadable: list[tuple[bytes, str]] = field(default_factory=list)  # with the reason

    def store(self, conn: Connection) -> None:
        """Store everything. Raises psycopg.Error, after which the call can be repeated."""
        first = 0
        for end, stamps in (*self.revoked_stamps, (len(self.tasks), [])):
            if tasks := self.tasks[first:end]:
                metrics.DELAYED_RECEIVED.inc(parking.insert(conn, tasks))
            if stamps:
                parking.revoke_stamped(conn, stamps)
            first = end
        if self.revoked_ids:
            parking.revoke(conn, self.revoked_ids)
        for message, reason in self.unreadable:
            log.error(
                "delayed_message_rejected queue=%s error=%s: see tocsin failure list --messages",
                self.queue,
                reason,
            )
            body = message[: dead_messages.BODY_BYTES]
            dead = DeadMessage(
                queue=self.queue,
                reason=reason,
                properties={"contentType": envelope.CONTENT_TYPE},
                body=body,
                size=len(message),
            )
            dead_messages.insert(conn, dead)

    def messages(self) -> list[bytes]:
        """Return the messages that park this batch again."""
        messages = [task.message for task in self.tasks]
        for position, stamps in reversed(self.revoked_stamps):
            messages.insert(position, envelope.encode(Revocation(stamps=stamps)))
        if self.revoked_ids:
            messages.append(envelope.encode(Revocation(task_ids=self.revoked_ids)))
        return messages + [message for message, _ in self.unreadable]


def split(messages: Sequence[bytes], queue: str, settings: Settings) -> dict[Shard, ShardBatch]:
    """Parse the messages of a queue and group them by shard."""
    shards = settings.shards
    batches: dict[Shard, ShardBatch] = defaultdict(lambda: ShardBatch(queue))
    for message in messages:
        try:
            parsed = envelope.parse(message, settings.namespace)
        except EnvelopeError as error:
            batches[shards.shards[0]].unreadable.append((message, str(error)))
            continue
        if isinstance(parsed, ParkedTask):
            batches[shards.shard_of(parsed.partition)].tasks.append(parsed)
            continue
        for task_id in parsed.task_ids:
            batches[shards.shard_of(partition_of_task(task_id))].revoked_ids.append(task_id)
        for shard in shards.shards if parsed.stamps else ():
            batches[shard].revoked_stamps.append((len(batches[shard].tasks), parsed.stamps))
    return batches
