"""Owners of partitions according to the coordinator and to the partitions' databases.

A partition is owned if both report the same node, disputed if they report two live nodes, and unowned otherwise.
Nodes that start or stop cause short gaps; `patience` waits until they are over.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

import psycopg

from beatshard.node import coordinator_for
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.store.shards import Shard, partition_locations

_POLL_SECONDS = 0.25
Claims = Mapping[str, frozenset[int]]  # live node → its partitions according to the coordinator

# Index: partitions_pkey; 1,024 rows at most.
_OWNERS = "SELECT partition_id, owner FROM partitions WHERE partition_id = ANY(%s)"


class State(StrEnum):
    """Ownership of a partition."""

    OWNED = "owned"
    UNOWNED = "unowned"
    DISPUTED = "doubly claimed"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionOwner:
    """Partition with the live nodes that claim it; the coordinator's node comes first."""

    partition: int
    shard: Shard
    state: State
    nodes: tuple[str, ...]


def partition_owners(
    settings: Settings, databases: Mapping[Shard, psycopg.Connection[Any]], patience: float = 0.0
) -> tuple[Claims, list[PartitionOwner]]:
    """Return the live nodes, and the ownership of all partitions in these databases.

    Polls until each partition is owned, for at most `patience` seconds. Raises CoordinationError.
    """
    end = monotonic() + patience
    coordinator = coordinator_for(settings)
    try:
        while True:
            claims = coordinator.claims()
            partitions = []
            for shard, conn in databases.items():
                partition_locations.learn(conn, settings.shards, shard)
            for shard, conn in databases.items():
                numbers = sorted(settings.shards.partitions_of(shard))
                owners = dict(conn.execute(_OWNERS, (numbers,)).fetchall())
                partitions += [
                    _ownership(partition, shard, owners.get(partition), claims) for partition in numbers
                ]
            if monotonic() >= end or all(item.state is State.OWNED for item in partitions):
                return claims, partitions
            time.sleep(_POLL_SECONDS)
    finally:
        coordinator.close()


def _ownership(partition: int, shard: Shard, owner: str | None, claims: Claims) -> PartitionOwner:
    """Return the ownership of a partition; `owner` is the node that the database names."""
    holders = [node for node, partitions in claims.items() if partition in partitions]
    nodes = tuple(dict.fromkeys([*holders, *([owner] if owner and owner in claims else [])]))
    state = State.DISPUTED if len(nodes) > 1 else State.OWNED if holders == [owner] else State.UNOWNED
    return PartitionOwner(partition=partition, shard=shard, state=state, nodes=nodes)
