"""Merge lists from all shards: each returns its first rows by index.

A list is never incomplete without notice: shards that cannot be read are reported, and the caller decides whether the
rest is sufficient. A shard's rows count only for the partitions that it holds: each shard also returns the stamp of
its moves, and when that differs from the known one, the list is read again with the new locations.

Weakness: shards are read one after the other.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, text

from tocsin.config.shard_map import Shard, ShardMap
from tocsin.errors import ShardUnavailableError
from tocsin.store.shards import transactions
from tocsin.store.shards.partition_locations import PartitionMovedError

# With the partitions to read; None: all of the shard.
type Read[T] = Callable[[Connection, list[int] | None], list[T]]
_TRIES = 3
_STAMP = text("SELECT coalesce(sum(generation + 1), 0)::int8 FROM shard_moves")


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingShard:
    """Shard whose rows are missing from the list, and why."""

    shard: str
    detail: str


class _Changed(Exception):
    """Shard that holds other partitions than this process knows."""

    def __init__(self, shard: Shard) -> None:
        self.shard = shard


def newest_first[T](
    shards: ShardMap, read: Read[T], key: Callable[[T], Any], limit: int
) -> tuple[list[T], list[MissingShard]]:
    """Return at most `limit` rows, greatest keys first, and the shards that could not be read."""
    for _ in range(_TRIES):
        pages: list[list[T]] = []
        missing: list[MissingShard] = []
        try:
            for shard in shards.shards:
                if shards.partitions_of(shard):
                    _collect(shards, shard, read, pages, missing)
        except _Changed as changed:
            transactions.refresh(shards, changed.shard)
            continue
        if shards.lost:
            missing.append(
                MissingShard(
                    shard="unknown",
                    detail=f"{len(shards.lost)} partitions were moved to a database that cannot be reached, or that "
                    "is not in TOCSIN_DATABASE_URL",
                )
            )
        return list(itertools.islice(heapq.merge(*pages, key=key, reverse=True), limit)), missing
    raise PartitionMovedError("partitions are being moved to other shards")


def _collect[T](
    shards: ShardMap, shard: Shard, read: Read[T], pages: list[list[T]], missing: list[MissingShard]
) -> None:
    report = shards.report_of(shard)
    last_stamp = report.stamp if report else 0
    held = sorted(shards.partitions_of(shard)) if last_stamp else None

    def page(conn: Connection) -> list[T]:
        if conn.execute(_STAMP).scalar_one() != last_stamp:
            raise _Changed(shard)
        return read(conn, held)

    try:
        pages.append(transactions.run(shard, page))
    except ShardUnavailableError as error:
        missing.append(MissingShard(shard=shard.name, detail=str(error)))
