"""Spare databases without tables. They have no data, so all work continues without them until their upgrade."""

from __future__ import annotations

from sqlalchemy import text

from tocsin.config.shard_map import Shard, ShardMap
from tocsin.errors import ShardUnavailableError
from tocsin.store.shards import transactions

_HAS_TABLES = text("SELECT to_regclass('runs') IS NOT NULL")
_with_tables: set[str] = set()  # URLs


def is_empty(shard: Shard) -> bool:
    """Return whether the shard is a spare that is known to have no tables."""
    if not shard.is_spare or shard.url in _with_tables:
        return False
    try:
        if not transactions.run(shard, lambda conn: conn.scalar(_HAS_TABLES)):
            return True
    except ShardUnavailableError:  # partitions may have been moved there
        return False
    _with_tables.add(shard.url)
    return False


def without_empty(shards: ShardMap) -> list[Shard]:
    """Return the shards that can have data."""
    return [shard for shard in shards.shards if not is_empty(shard)]
