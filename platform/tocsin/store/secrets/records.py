"""Rows of secrets: write, list, remove and rewrap them. Only `reading` returns values.

A secret is stored in the partition of its name, like a job, so it moves with its partition and is not affected when
another shard is lost.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Row, and_, delete, func, select, update
from sqlalchemy.dialects.postgresql import insert

from tocsin.errors import NotFoundError
from tocsin.ids import partition_of_name
from tocsin.security.envelope import Keyring, SealedValue
from tocsin.store.schema.tables import secrets
from tocsin.store.shards import Shard, ShardMap, spares, transactions

REWRAP_BATCH = 200  # rows locked in one transaction


@dataclass(frozen=True, slots=True, kw_only=True)
class Secret:
    """Public data of a secret, without its value."""

    name: str
    version: int
    key_id: str
    created_at: datetime
    updated_at: datetime


def partition_of_secret(namespace: str, name: str) -> int:
    """Return the partition that stores a secret of this name."""
    return partition_of_name(namespace, f"secret:{name}")


def place_of(namespace: str, name: str) -> str:
    """Return the context that the encryption binds a value to. Neither part can contain a newline."""
    return f"{namespace}\n{name}"


def put(conn: Connection, keys: Keyring, namespace: str, name: str, value: str) -> Secret:
    """Store a secret, or its next version. Raises SecretKeyError. Index: secrets_pkey."""
    sealed = keys.seal(value.encode(), place_of(namespace, name))
    row = insert(secrets).values(
        partition_id=partition_of_secret(namespace, name),
        namespace=namespace,
        name=name,
        version=1,
        **_columns(sealed),
    )
    kept = {"version": secrets.c.version + 1, "updated_at": func.clock_timestamp(), **_columns(sealed)}
    put = row.on_conflict_do_update(index_elements=["partition_id", "namespace", "name"], set_=kept)
    return _secret(conn.execute(put.returning(*_PUBLIC)).one())


_PUBLIC = (secrets.c.name, secrets.c.version, secrets.c.key_id, secrets.c.created_at, secrets.c.updated_at)


def _secret(row: Any) -> Secret:
    return Secret(**row._mapping)


def _columns(sealed: SealedValue) -> dict[str, Any]:
    return {"key_id": sealed.key_id, "wrapped_key": sealed.wrapped_key, "content": sealed.content}


def _one(namespace: str, name: str) -> Any:
    partition = partition_of_secret(namespace, name)
    return and_(secrets.c.partition_id == partition, secrets.c.namespace == namespace, secrets.c.name == name)


def remove(conn: Connection, namespace: str, name: str) -> None:
    """Delete a secret. Raises NotFoundError. Index: secrets_pkey."""
    if not conn.execute(delete(secrets).where(_one(namespace, name))).rowcount:
        raise NotFoundError(f"the secret {name!r} does not exist")


def listing(shards: ShardMap, namespace: str) -> list[Secret]:
    """Return the secrets of a namespace by name. Raises ShardUnavailableError. Cost: one statement per shard.

    While a partition moves, a row may be in two shards: the newer version counts.
    """
    statement = select(*_PUBLIC).where(secrets.c.namespace == namespace)
    secrets_by_name: dict[str, Secret] = {}
    for shard in spares.without_empty(shards):
        for row in transactions.run(shard, lambda conn: conn.execute(statement).all()):
            secret = _secret(row)
            if secret.name not in secrets_by_name or secret.version > secrets_by_name[secret.name].version:
                secrets_by_name[secret.name] = secret
    return [secrets_by_name[name] for name in sorted(secrets_by_name)]


def rewrap(shards: ShardMap, keys: Keyring) -> int:
    """Encrypt every data key with the current operator key; return how many used another one.

    Each batch is a transaction; finished batches stay done when a later one fails. Raises SecretKeyError for a secret
    that no available key can decrypt, ShardUnavailableError.
    """
    return sum(_rewrap_shard(shard, keys) for shard in spares.without_empty(shards))


def _rewrap_shard(shard: Shard, keys: Keyring) -> int:
    old = select(secrets).where(secrets.c.key_id != keys.current).limit(REWRAP_BATCH).with_for_update()

    def batch(conn: Connection) -> int:
        rows = conn.execute(old).all()
        for row in rows:
            sealed = keys.rewrap(_sealed_of(row), place_of(row.namespace, row.name))
            conn.execute(update(secrets).where(_one(row.namespace, row.name)).values(**_columns(sealed)))
        return len(rows)

    rewrapped = 0
    while count := transactions.run(shard, batch):
        rewrapped += count
    return rewrapped


def _sealed_of(row: Row[Any]) -> SealedValue:
    return SealedValue(key_id=row.key_id, wrapped_key=bytes(row.wrapped_key), content=bytes(row.content))


def sealed(conn: Connection, namespace: str, name: str) -> SealedValue | None:
    """Return the encrypted value; None when the secret does not exist. Index: secrets_pkey."""
    row = conn.execute(select(secrets).where(_one(namespace, name))).first()
    return None if row is None else _sealed_of(row)
