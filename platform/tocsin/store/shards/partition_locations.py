"""Read from a database where partitions are, and confirm a completed move to the database that received them.

This module has the statements on `shard_moves` that every process needs; those of the mover are in
`store/moves/sql.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import psycopg

from tocsin.config.shard_map import Place, Report, Shard, ShardMap
from tocsin.errors import ShardUnavailableError

# Reads the whole table, which contains only moved partitions.
READ = """
SELECT i.identity, m.partition_id, m.generation, m.moved_to, coalesce(m.lease_until > clock_timestamp(), false),
       i.halted_at IS NOT NULL
FROM shard_identity i LEFT JOIN shard_moves m ON true
"""

# Index: shard_moves_pkey.
OPEN = """
INSERT INTO shard_moves AS m (partition_id, generation)
SELECT * FROM unnest(%s::int2[], %s::int8[]) ON CONFLICT (partition_id) DO UPDATE
SET generation = excluded.generation, moved_to = NULL, leaving_to = NULL, mover = NULL, lease_until = NULL
WHERE m.generation < excluded.generation
"""

# Index: shard_moves_pkey. Returns those of the partitions that are now in another shard.
AWAY = "SELECT partition_id FROM shard_moves WHERE partition_id = ANY(%s) AND moved_to IS NOT NULL"

# Both tables have 1,024 rows at most.
_KNOWN = "SELECT partition_id FROM partitions UNION SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL"


class PartitionMovedError(ShardUnavailableError):
    """Shard that no longer has the partition, or is about to lose it: read its location and try again."""


def report_of(rows: Sequence[Sequence[Any]]) -> Report:
    """Convert the rows of READ."""
    if not rows:
        raise ShardUnavailableError("the database has no identity; run tocsin db upgrade")
    identity, *_, halted = rows[0]
    return Report(
        identity=identity,
        halted=halted,
        places={
            partition: Place(generation=generation, moved_to=moved_to, moving=moving)
            for _, partition, generation, moved_to, moving, _ in rows
            if partition is not None
        },
    )


def learn(conn: psycopg.Connection[Any], shards: ShardMap, shard: Shard) -> None:
    """Read from the shard where its partitions are, and open those that have arrived. Usually one statement."""
    arrived = shards.learn(shard, report_of(conn.execute(READ).fetchall()))
    if arrived:
        conn.execute(OPEN, opening(arrived))
        shards.learn(shard, report_of(conn.execute(READ).fetchall()))


def missing(conn: psycopg.Connection[Any], shards: ShardMap, shard: Shard) -> list[int]:
    """Return the partitions that were moved to a shard which lacks them, because it was restored."""
    absent = shards.partitions_of(shard) - shards.lost - {partition for (partition,) in conn.execute(_KNOWN)}
    return [partition for partition in absent if shards.generation_of(partition)]


def opening(arrived: Mapping[int, int]) -> tuple[list[int], list[int]]:
    """Return the parameters of OPEN."""
    return list(arrived), list(arrived.values())


async def learn_async(conn: psycopg.AsyncConnection[Any], shards: ShardMap, shard: Shard) -> None:
    """Do the same as `learn` on a worker's connection."""
    arrived = shards.learn(shard, report_of(await (await conn.execute(READ)).fetchall()))
    if arrived:
        await conn.execute(OPEN, opening(arrived))
        shards.learn(shard, report_of(await (await conn.execute(READ)).fetchall()))


async def away_async(conn: psycopg.AsyncConnection[Any], partitions: Iterable[int]) -> set[int]:
    """Return those of the partitions that are now in another shard. Without partitions it sends no query."""
    requested = sorted(set(partitions))
    if not requested:
        return set()
    return {p for (p,) in await (await conn.execute(AWAY, (requested,))).fetchall()}
