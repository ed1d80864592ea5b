"""Shards: which database holds which partition, how to connect to it, and what happens while it is unreachable.

This package exports the names that most of the code needs.
"""

from __future__ import annotations

from tocsin.config.shard_map import Shard, ShardMap, libpq_url, parse_shards
from tocsin.store.shards.connections import connect, engine_for

__all__ = ["Shard", "ShardMap", "connect", "engine_for", "libpq_url", "parse_shards"]
