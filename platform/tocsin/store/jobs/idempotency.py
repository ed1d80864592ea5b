"""Idempotency keys: a request that is sent twice with the same key takes effect once.

The response is stored in the transaction of the change, in the partition of the job, so only committed results are
ever replayed. An advisory lock on the key, held until the commit, serializes concurrent requests. Failures store
nothing, so a retry after one is a new attempt. Keys are kept for RETENTION.

`POST /jobs` determines its partition from the name in the body, so the same key with another body could look in
another partition. Therefore the key is also *bound* to its fingerprint, in the partition of the key's own hash. In
one shard both rows are written in one transaction. If they are in different shards, the binding is committed first;
same key and same body mean the same name, so the response is always found.

Weaknesses, only with several shards: if the change fails after the binding (name taken, shard unreachable), the
binding stays, and the key cannot be used with another body until it expires. While the shard of the binding is
unreachable, keys are not bound, and the same key with another body is not detected. Clients that create a new key for
each new request, as they should, are not affected.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from psycopg import AsyncConnection
from sqlalchemy import Connection, func, select, text
from sqlalchemy.dialects.postgresql import insert

from tocsin.errors import ConflictError, TocsinError
from tocsin.ids import PARTITIONS
from tocsin.store.schema.old_rows import RETENTION
from tocsin.store.schema.tables import idempotency_keys as keys
from tocsin.store.shards.arrays import array, text_array

MAX_KEY = 255
ANYBODY = "anybody"  # principal of all requests when authentication is off
_BINDING = 0  # status of a row without a response
# Index: idempotency_keys_pkey.
_RESPONSES = """
SELECT k.n, i.fingerprint, i.status, i.headers, i.body
FROM unnest(%s::int2[], %s::text[]) WITH ORDINALITY AS k (partition_id, key, n),
     LATERAL (SELECT * FROM idempotency_keys WHERE partition_id = k.partition_id AND key = k.key LIMIT 1) i
WHERE i.created_at >= clock_timestamp() - %s
"""


class InFlightError(ConflictError):
    """Request whose key is in use by a request in progress."""


class KeyReusedError(TocsinError):
    """Request whose key was used with another body."""

    code = "key_reused"


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """Scope and fingerprint of an idempotency key."""

    scope: str  # hash of (namespace, principal, method, path, key)
    former: str = ""  # scope of the same key in the first release, which had no principals
    fingerprint: bytes  # hash of the canonical body

    @property
    def partition(self) -> int:
        """Return the partition in which the key is bound to its fingerprint."""
        return int(self.scope[:8], 16) % PARTITIONS

    @property
    def lock(self) -> int:
        """Return the number of the advisory lock that a request with this key holds."""
        return int.from_bytes(bytes.fromhex(self.scope[:16]), "big", signed=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredResponse:
    """Stored response."""

    status: int
    headers: dict[str, Any]
    body: bytes


def key_for(*, namespace: str, principal: str, method: str, path: str, key: str, body: bytes) -> Key:
    """Return the key of a request; `body` is its canonical text."""

    def scope_of(name: str) -> str:
        return hashlib.sha256("\x00".join((namespace, name, method, path, key)).encode()).hexdigest()

    return Key(
        scope=scope_of(principal),
        fingerprint=hashlib.sha256(body).digest(),
        former=scope_of("") if principal == ANYBODY else "",
    )


def begin(conn: Connection, partition: int, key: Key) -> StoredResponse | None:
    """Lock the key until the commit and return the stored response; None if the request is new.

    Raises InFlightError, KeyReusedError. Index: idempotency_keys_pkey.
    """
    _lock(conn, key)
    stored = _read(conn, partition, key, key.scope)
    return _read(conn, partition, key, key.former) if stored is None and key.former else stored


def has_response(conn: Connection, partition: int, key: Key) -> bool:
    """Return whether a request with this key has succeeded, whatever its body. Index: idempotency_keys_pkey."""
    return (
        conn.scalar(select(keys.c.key).where(keys.c.partition_id == partition, keys.c.key == key.scope))
        is not None
    )


async def stored_responses(
    conn: AsyncConnection[Any], requests: Sequence[tuple[int, Key]]
) -> list[StoredResponse | None]:
    """Return the response to each repeated request, given with its partition; `begin` explains the others."""
    arguments = [
        array([partition for partition, _ in requests]),
        text_array(key.scope for _, key in requests),
    ]
    rows = await (await conn.execute(_RESPONSES, [*arguments, RETENTION])).fetchall()
    responses = {
        n: StoredResponse(status=status, headers=headers, body=body)
        for n, fingerprint, status, headers, body in rows
        if fingerprint == requests[n - 1][1].fingerprint
    }
    return [responses.get(n) for n in range(1, len(requests) + 1)]


def finish(conn: Connection, partition: int, key: Key, response: StoredResponse) -> None:
    """Store the response, in the transaction of the change."""
    _write(conn, partition, key.scope, key.fingerprint, response)


def bind(conn: Connection, key: Key) -> None:
    """Bind the key to its fingerprint in the key's own partition. Raises InFlightError, KeyReusedError."""
    _lock(conn, key)
    name = f"bound:{key.scope}"
    if _read(conn, key.partition, key, name) is None:
        _write(
            conn, key.partition, name, key.fingerprint, StoredResponse(status=_BINDING, headers={}, body=b"")
        )


def _lock(conn: Connection, key: Key) -> None:
    if not conn.execute(text("SELECT pg_try_advisory_xact_lock(:number)"), {"number": key.lock}).scalar_one():
        raise InFlightError(
            "a request with this Idempotency-Key is in progress",
            code="key_in_flight",
            fix="wait a second and send the same request again",
        )


def _read(conn: Connection, partition: int, key: Key, name: str) -> StoredResponse | None:
    row = conn.execute(
        select(keys).where(
            keys.c.partition_id == partition,
            keys.c.key == name,
            keys.c.created_at >= func.clock_timestamp() - RETENTION,
        )
    ).first()
    if row is None:
        return None
    if bytes(row.fingerprint) != key.fingerprint:
        raise KeyReusedError("this Idempotency-Key was used with another request body")
    return StoredResponse(status=row.status, headers=row.headers, body=bytes(row.body))


def _write(conn: Connection, partition: int, name: str, fingerprint: bytes, response: StoredResponse) -> None:
    values = {
        "fingerprint": fingerprint,
        "status": response.status,
        "headers": response.headers,
        "body": response.body,
        "created_at": func.clock_timestamp(),
    }
    # An existing row is past the retention: `_read` ignored it, and this transaction holds the lock.
    conn.execute(
        insert(keys)
        .values(partition_id=partition, key=name, **values)
        .on_conflict_do_update(index_elements=["partition_id", "key"], set_=values)
    )
