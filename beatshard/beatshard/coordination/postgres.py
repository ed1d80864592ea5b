"""Coordinator on Postgres leases (`nodes`, `partition_claims` of the first shard), for small clusters.

Protocol: a node is a row of `nodes` that expires by the database's clock; a partition is claimed by a row of
`partition_claims`. A tick is one transaction. It renews the node's own row first and so keeps it locked. An expired
row cannot be renewed: the node joins under a new identity. Any node that finds an expired row locks it and deletes it
together with its claims, so a claim is never taken from a node whose renewal is in progress. Claims are inserted in
the order of partitions and dead rows are locked with SKIP LOCKED, so ticks do not block each other. A node that hangs
during a tick would keep its row locked, and its partitions: the server ends a transaction that is idle for as long as
a lease (`node.coordinator_for`).

The node relies on its claims for two thirds of the lease, measured on its monotonic clock from before the renewal was
sent, so it stops before the database can assign them to others.

Weakness: an idle tick is two statements, one of them reading all claims (1,024 rows).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import psycopg

from beatshard.coordination.coordinator import CoordinationError, new_identity, plan_ownership
from beatshard.coordination.held_partitions import FENCE, HeldPartitions, View
from tocsin.clock import monotonic
from tocsin.ids import PARTITIONS
from tocsin.runtime import crash_points
from tocsin.store.shards.connections import transaction

_TICKS_PER_LEASE = 4
_MAX_TICK_INTERVAL = 1.0  # seconds; only a tick notices that another node has joined or left

# The statements. Index: the primary keys of two small tables.
_JOIN = """
INSERT INTO nodes (node_id, zone, expires_at) VALUES (%(node)s, %(zone)s, clock_timestamp() + %(lease)s)
"""

# Locks the node's own row for the rest of the tick. Returns no row when the lease has expired.
_RENEW = """
UPDATE nodes SET expires_at = clock_timestamp() + %(lease)s
WHERE node_id = %(node)s AND expires_at > clock_timestamp()
RETURNING node_id
"""

# One row per node; a claim without a node counts as that of a dead node.
_READ = """
SELECT coalesce(n.node_id, c.node_id), coalesce(n.expires_at > clock_timestamp(), false),
       coalesce(c.partitions, '{}')
FROM nodes n
FULL JOIN (SELECT node_id, array_agg(partition_id) AS partitions FROM partition_claims GROUP BY node_id) c
  ON c.node_id = n.node_id
"""


# A row whose renewal is in progress is locked and therefore skipped; a row renewed meanwhile no longer matches.
_DELETE_DEAD = """
WITH dead AS (
    SELECT node_id FROM nodes WHERE expires_at <= clock_timestamp() FOR UPDATE SKIP LOCKED
), gone AS (
    DELETE FROM nodes n USING dead WHERE n.node_id = dead.node_id
)
DELETE FROM partition_claims c
WHERE c.node_id IN (SELECT node_id FROM dead)
   OR NOT EXISTS (SELECT FROM nodes n WHERE n.node_id = c.node_id)
"""

_CLAIM = """
INSERT INTO partition_claims (partition_id, node_id)
SELECT p, %(node)s FROM unnest(%(partitions)s::int2[]) AS p ORDER BY p
ON CONFLICT DO NOTHING
RETURNING partition_id
"""

_RELEASE = """
DELETE FROM partition_claims WHERE node_id = %(node)s AND partition_id = ANY(%(partitions)s::int2[])
"""

_ANY_MEMBER = "SELECT EXISTS (SELECT FROM nodes WHERE expires_at > clock_timestamp())"

_LEAVE = """
WITH gone AS (DELETE FROM nodes WHERE node_id = %(node)s)
DELETE FROM partition_claims WHERE node_id = %(node)s
"""


@dataclass(slots=True)
class _Members:
    """Members and claims as one transaction read them."""

    members: set[str] = field(default_factory=set)
    dead: bool = False
    claims: dict[str, set[int]] = field(default_factory=dict)


class PostgresCoordinator(HeldPartitions):
    """Membership of one node; `connect` opens an autocommit connection to the first shard."""

    def __init__(
        self,
        connect: Callable[[], psycopg.Connection[Any]],
        *,
        lease: float,
        zone: str = "",
        clock: Callable[[], float] = monotonic,
    ) -> None:
        super().__init__(clock)
        self._connect = connect
        self._lease = lease
        self._zone = zone
        self._conn: psycopg.Connection[Any] | None = None
        self._joined = False
        self._node_id = new_identity()

    @property
    def node_id(self) -> str:
        return self._node_id

    @property
    def tick_interval(self) -> float:
        return min(self._lease / _TICKS_PER_LEASE, _MAX_TICK_INTERVAL)

    def tick(self) -> None:
        with self._translated_errors():
            self._tick()

    def has_members(self) -> bool:
        with self._translated_errors():
            row = self._connection().execute(_ANY_MEMBER).fetchone()
        return row is not None and bool(row[0])

    def claims(self) -> dict[str, frozenset[int]]:
        with self._translated_errors():
            cluster = self._read_once(self._connection())
        return {member: frozenset(cluster.claims[member]) for member in cluster.members}

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        """Raise database errors as CoordinationError and drop the connection."""
        try:
            yield
        except psycopg.Error as error:
            self._drop_connection()
            raise CoordinationError(str(error).strip() or type(error).__name__) from error

    def close(self) -> None:
        self._forget()
        if self._joined:
            try:
                conn = self._connection()
                with transaction(conn):
                    conn.execute(_LEAVE, {"node": self._node_id})
            except psycopg.Error:
                pass  # the lease ends by itself
            self._joined = False
        self._drop_connection()

    def _tick(self) -> None:
        conn = self._connection()
        sent = self._clock()
        releasing = self._releasing()
        with transaction(conn):
            self._renew(conn)
            crash_points.point("during-tick")
            if releasing:
                conn.execute(_RELEASE, {"node": self._node_id, "partitions": sorted(releasing)})
            cluster = self._read(conn)
            plan = plan_ownership(cluster.members, range(PARTITIONS))
            assigned = frozenset(p for p, member in plan.items() if member == self._node_id)
            held = cluster.claims.get(self._node_id, set()) | self._claim(conn, assigned, cluster)
        self._remove_released(releasing)
        view = View(
            partitions=frozenset(held),
            assigned=assigned,
            members=frozenset(cluster.members),
            valid_until=sent + self._lease * FENCE,
        )
        self._publish(view, self._doubts)

    def _renew(self, conn: psycopg.Connection[Any]) -> None:
        args = {"node": self._node_id, "zone": self._zone, "lease": timedelta(seconds=self._lease)}
        if self._joined:
            if conn.execute(_RENEW, args).fetchone() is not None:
                return
            # Expired: other nodes may hold the partitions by now. A new identity starts without any.
            self._forget()
            self._node_id = args["node"] = new_identity()
            self._joined = False
        conn.execute(_JOIN, args)
        self._joined = True

    def _read(self, conn: psycopg.Connection[Any]) -> _Members:
        cluster = self._read_once(conn)
        if cluster.dead:
            conn.execute(_DELETE_DEAD)
            cluster = self._read_once(conn)
        return cluster

    def _read_once(self, conn: psycopg.Connection[Any]) -> _Members:
        cluster = _Members()
        for node, alive, partitions in conn.execute(_READ):
            if alive:
                cluster.members.add(node)
            else:
                cluster.dead = True
            cluster.claims[node] = set(partitions)
        return cluster

    def _claim(self, conn: psycopg.Connection[Any], assigned: frozenset[int], cluster: _Members) -> set[int]:
        claimed_partitions: set[int] = set().union(*cluster.claims.values())
        free = sorted(assigned - claimed_partitions)
        if not free:
            return set()
        return {p for (p,) in conn.execute(_CLAIM, {"node": self._node_id, "partitions": free})}

    def _connection(self) -> psycopg.Connection[Any]:
        if self._conn is None or self._conn.closed:
            self._conn = self._connect()
        return self._conn

    def _drop_connection(self) -> None:
        if self._conn is not None:
            self._conn.close()
            self._conn = None
