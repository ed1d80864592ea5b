"""Background services that make no progress, as their nodes report them to the doctor.

A node writes them into `owner_report` of one of its partitions, so the report ends with the node's ownership.
"""

from __future__ import annotations

from collections.abc import Mapping

from psycopg import Connection
from psycopg.types.json import Jsonb

# Index: partitions_pkey.
_REPORT = """
UPDATE partitions SET owner_report = owner_report || jsonb_build_object('stalls', %s::jsonb)
WHERE partition_id = %s AND epoch = %s
"""
# Index: none; 1,024 rows at most. An older node leaves the report of its predecessor, which has another name.
_REPORTED = """
SELECT p.owner, s.key, s.value ->> 1, (s.value ->> 0)::float8
FROM partitions p, jsonb_each(p.owner_report -> 'stalls') s WHERE p.owner_report ->> 'node' = p.owner ORDER BY 1, 2
"""


def report(conn: Connection, partition: int, epoch: int, stalls: Mapping[str, tuple[float, str]]) -> None:
    """Store the seconds without progress and the item of each stalled service."""
    conn.execute(_REPORT, (Jsonb(dict(stalls)), partition, epoch))


def reported(conn: Connection) -> list[tuple[str, str, str, float]]:
    """Return the node, service, item and seconds of each stall."""
    return conn.execute(_REPORTED).fetchall()
