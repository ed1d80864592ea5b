"""Check that the settings name the first shard that the databases were set up with.

The first shard stores the data that belongs to no partition, and a move leaves that data where it is. Every other
shard records the identity of the first one in `shard_identity.first_shard`.
"""

from __future__ import annotations

from contextlib import suppress
from uuid import UUID

import psycopg

from tocsin.config.shard_map import Shard, ShardMap
from tocsin.store.shards.connections import connect

TABLES = (
    "tokens",
    "workers",
    "celery_apps",
    "celery_beats",
    "releases",
    "dead_messages",
    "nodes",
    "partition_claims",
)
FIX = "begin TOCSIN_DATABASE_URL and TOCSIN_DIRECT_URL with first=URL of that database; see `tocsin help scaling`"
_RECORD = (
    "UPDATE shard_identity SET first_shard = %(first)s WHERE first_shard IS NULL AND identity <> %(first)s"
)


def record(shards: ShardMap) -> None:
    """Let the shards that do not know the first one record it. Unreachable shards are left out."""
    if (first := _read(shards.shards[0])) is None or problem(shards):
        return
    for shard in shards.shards[1:]:
        with suppress(psycopg.Error), connect(shard.url) as conn:
            conn.execute(_RECORD, {"first": first[0]})


def problem(shards: ShardMap) -> str | None:
    """Return what is wrong if the settings name another first shard. Unreachable shards are left out."""
    rows = {shard: row for shard in shards.shards if (row := _read(shard))}
    configured = shards.shards[0]
    recorded = {first for _, first in rows.values() if first} - {rows.get(configured, (None,))[0]}
    if configured not in rows or not recorded:
        return None
    actual = [f"shard {shard.name}" for shard, (identity, _) in rows.items() if identity in recorded]
    return (
        f"TOCSIN_DATABASE_URL makes shard {configured.name} the first database, but tokens and the list of workers "
        f"are stored in {actual[0] if actual else 'a database that is missing there or unreachable'}"
    )


def _read(shard: Shard) -> tuple[UUID, UUID | None] | None:
    """Return the shard's identity and that of its first shard; None if it is unreachable or not upgraded."""
    with suppress(psycopg.Error), connect(shard.url) as conn:
        return conn.execute("SELECT identity, first_shard FROM shard_identity").fetchone()
    return None
