"""Messages that no worker could read, stored in the first shard to be inspected, sent again or discarded.

No run depends on them: an unclaimed run is published again. They help to find incompatible versions, or other
programs that write into tocsin's queues.

Limits: BODY_BYTES per body, MAX_MESSAGES messages; further ones are only in the broker's dead letter queue.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

from psycopg.types.json import Jsonb

from tocsin.store.shards.async_connections import Connection as WorkerConnection
from tocsin.store.shards.connections import Connection as NodeConnection

if TYPE_CHECKING:
    from sqlalchemy import Connection

BODY_BYTES = 65_536
MAX_MESSAGES = 10_000

# Index: none; the count stops at the limit.
_PUT = """
INSERT INTO dead_messages (message_id, queue, reason, properties, body, size)
SELECT %(id)s, %(queue)s, %(reason)s, %(properties)s, %(body)s, %(size)s
WHERE (SELECT count(*) FROM (SELECT FROM dead_messages LIMIT %(most)s) AS m) < %(most)s
ON CONFLICT DO NOTHING
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessage:
    """Message as received. `properties`: `contentType`, `contentEncoding`, `headers`; all of it JSON."""

    queue: str
    reason: str
    properties: dict[str, Any]
    body: bytes
    size: int  # original size in bytes; `body` is shorter when it was cut
    message_id: UUID = field(default_factory=uuid4)
    received_at: datetime | None = None

    @property
    def whole(self) -> bool:
        return self.size == len(self.body)


async def put(conn: WorkerConnection, message: DeadMessage) -> None:
    """Store the message. Repeating it changes nothing."""
    await conn.execute(_PUT, _row(message))


def insert(conn: NodeConnection, message: DeadMessage) -> None:
    """Store the message, as `put` does."""
    conn.execute(_PUT, _row(message))


def _row(message: DeadMessage) -> dict[str, Any]:
    row = {"id": message.message_id, "queue": message.queue, "reason": message.reason, "most": MAX_MESSAGES}
    return row | {"properties": Jsonb(message.properties), "body": message.body, "size": message.size}


def page(conn: Connection, before: tuple[datetime, UUID] | None, limit: int) -> list[DeadMessage]:
    """Return messages received before `before`, newest first. Cost: reads all of them, at most MAX_MESSAGES."""
    from sqlalchemy import select, tuple_

    from tocsin.store.schema.tables import dead_messages

    position = (dead_messages.c.received_at, dead_messages.c.message_id)
    statement = select(dead_messages).order_by(*(column.desc() for column in position)).limit(limit)
    if before is not None:
        statement = statement.where(tuple_(*position) < before)
    return [DeadMessage(**row._mapping) for row in conn.execute(statement)]


def get(conn: Connection, message_id: UUID) -> DeadMessage | None:
    """Return a message, or None. Index: dead_messages_pkey."""
    from sqlalchemy import select

    from tocsin.store.schema.tables import dead_messages

    row = conn.execute(select(dead_messages).where(dead_messages.c.message_id == message_id)).first()
    return None if row is None else DeadMessage(**row._mapping)


def take(conn: Connection, ids: list[UUID]) -> list[DeadMessage]:
    """Delete these messages and return them; missing ones are left out. Index: dead_messages_pkey."""
    from sqlalchemy import delete

    from tocsin.store.schema.tables import dead_messages

    statement = delete(dead_messages).where(dead_messages.c.message_id.in_(ids)).returning(dead_messages)
    return [DeadMessage(**row._mapping) for row in conn.execute(statement)]
