"""Kinds of broker that nodes and workers have reported. Every worker also reads the messages in the database."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import psycopg

from tocsin.config.queues import DATABASE

UNKNOWN = "a broker"  # of a process of 0.6.0
_FEATURE_PREFIX = "broker."

# Index: none; the table has one row per worker.
QUEUES_WITHOUT_BROKER = f"""
SELECT queue FROM workers, unnest(queues) AS queue WHERE expires_at > clock_timestamp() AND duty = 'serving'
GROUP BY queue HAVING bool_and(coalesce(features, '{{}}') @> ARRAY['{_FEATURE_PREFIX}{DATABASE}'])
"""
# Index: none; the table has one row per worker.
OF_WORKERS = f"""
SELECT worker_id, substr(feature, {len(_FEATURE_PREFIX) + 1}) FROM workers, unnest(features) AS feature
WHERE expires_at > clock_timestamp() AND starts_with(feature, '{_FEATURE_PREFIX}') ORDER BY 1
"""
# Index: none; the table has one row per worker.
EARLIER_WORKER = f"""
SELECT FROM workers WHERE expires_at > clock_timestamp()
  AND NOT EXISTS (SELECT FROM unnest(features) AS feature WHERE starts_with(feature, '{_FEATURE_PREFIX}')) LIMIT 1
"""
# Index: none; 1,024 rows at most.
OF_NODES = f"""
SELECT DISTINCT owner,
       coalesce(CASE WHEN owner_report ->> 'node' = owner THEN owner_report ->> 'broker' END, '{UNKNOWN}')
FROM partitions WHERE owner IS NOT NULL ORDER BY 1
"""


def feature_of(kind: str) -> str:
    """Return the entry of `workers.features` for this kind of broker."""
    return _FEATURE_PREFIX + kind


def queues_without_broker(conn: psycopg.Connection[Any]) -> frozenset[str]:
    """Return the queues that have workers, none of which has a broker. `conn` is to the first shard."""
    return frozenset(queue for (queue,) in conn.execute(QUEUES_WITHOUT_BROKER))


def has_earlier_workers(conn: psycopg.Connection[Any]) -> bool:
    """Return whether a worker of 0.6.0 is live. `conn` is to the first shard."""
    return conn.execute(EARLIER_WORKER.encode()).rowcount > 0


def mismatch(worker_kind: str, nodes: Iterable[tuple[str, str]]) -> str | None:
    """Return which of the rows of OF_NODES sends messages that a worker with this kind of broker cannot read."""
    readable = (DATABASE,) if worker_kind == DATABASE else (DATABASE, UNKNOWN, worker_kind)
    for node, kind in nodes:
        if kind not in readable:
            own = "only the database" if worker_kind == DATABASE else worker_kind
            return f"reads {own}, but node {node} sends messages to {kind}"
    return None
