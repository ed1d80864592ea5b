"""Helpers that move partitions between the two test shards and inspect their rows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.moves.move import MoveResult, Plan, move
from tocsin.store.shards import ShardMap, connect

FIRST, LAST = 100, 199
TABLES = (
    "jobs", "triggers", "runs", "attempts", "run_outputs", "run_logs", "gaps", "partitions", "idempotency_keys",
    "dead_runs", "secrets", "secret_uses", "workflow_events", "workflow_inbox",
    "workflow_jobs", "workflows", "workflow_links", "audit_events", "gate_queue", "permits", "takeovers", "backfills",
    "checks", "breaches", "level_days", "notices", "notice_jobs", "notice_cursors",
    "upstream_uses", "upstream_waits", "last_outcomes", "old_failures", "delayed_tasks", "delayed_revocations",
    "job_events",
)  # fmt: skip


def fresh_map(sharded: str) -> ShardMap:
    """The map of a process that has just started."""
    return Settings(database_url=sharded).shards


def plan(shards: ShardMap, source: int, target: int, **more: Any) -> Plan:
    """Plan a move of partitions 100-199 between two shards, given by number, without a settle time."""
    options = {"first": FIRST, "last": LAST, "settle": 0.0, **more}
    return Plan(source=shards.shards[source], target=shards.shards[target], **options)


def moved(sharded: str, source: int = 0, target: int = 1, **more: Any) -> MoveResult:
    """Execute the move with a fresh map, as a separate process would."""
    hooks = {name: more.pop(name) for name in ("say", "reached") if name in more}
    shards = fresh_map(sharded)
    return move(shards, plan(shards, source, target, **more), **hooks)


@contextmanager
def databases_of(urls: list[str]) -> Iterator[list[psycopg.Connection[Any]]]:
    """Open a connection to each shard."""
    connections: list[psycopg.Connection[Any]] = [connect(url) for url in urls]
    try:
        yield connections
    finally:
        for conn in connections:
            conn.close()


def rows(conn: psycopg.Connection[Any], table: str, first: int = FIRST, last: int = LAST) -> list[str]:
    """Every row of a table in these partitions, as text, in order."""
    cursor = conn.execute(
        f"SELECT x::text FROM {table} x WHERE partition_id BETWEEN %s AND %s ORDER BY 1",
        (first, last),
    )
    return [row for (row,) in cursor]


def contents(conn: psycopg.Connection[Any], first: int = FIRST, last: int = LAST) -> dict[str, list[str]]:
    """Return all rows of the moved tables, without the columns of `partitions` that a move changes."""
    table_rows = {table: rows(conn, table, first, last) for table in TABLES if table != "partitions"}
    table_rows["partitions"] = [
        str(row)
        for row in conn.execute(
            "SELECT partition_id, watermark::text FROM partitions WHERE partition_id BETWEEN %s AND %s ORDER BY 1",
            (first, last),
        )
    ]
    return table_rows


def epochs(conn: psycopg.Connection[Any]) -> dict[int, int]:
    return dict(
        conn.execute(
            "SELECT partition_id, epoch FROM partitions WHERE partition_id BETWEEN %s AND %s", (FIRST, LAST)
        )
    )


EVERYWHERE = (0, PARTITIONS - 1)
