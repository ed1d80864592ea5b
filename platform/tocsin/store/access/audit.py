"""Audit log: who changed what, and when. An entry is written in the transaction of its change.

It is stored in the partition of the changed object and moves with it. Event IDs sort by time.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, func, select

from tocsin.clock import to_micros
from tocsin.store.schema.tables import audit_events
from tocsin.store.shards import ShardMap, spares, transactions
from tocsin.store.shards.arrays import json_text
from tocsin.store.shards.transactions import database_now

NO_PARTITION = -1  # for changes of tokens, which stay in the first shard when partitions move
COLUMNS = "partition_id, event_id, at, namespace, actor, operation, target, request_id, reason, change"
_NOTE = f"""
INSERT INTO audit_events ({COLUMNS})
SELECT {COLUMNS} FROM jsonb_populate_recordset(NULL::audit_events, %s::jsonb)
"""


@dataclass(frozen=True, kw_only=True)
class Change:
    """Change made by a caller. `change` is the body of the request, without secrets."""

    namespace: str
    actor: str
    operation: str
    target: str
    request_id: str
    reason: str | None = None
    change: Any = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditFilter:
    """Conditions that all have to hold. `end` is excluded."""

    namespace: str
    actor: str | None = None
    operation: str | None = None
    target: str | None = None
    start: datetime | None = None
    end: datetime | None = None


def note(conn: Connection, changes: Sequence[tuple[int, Change]]) -> None:
    """Insert changes, each with the partition that stores it. Index: audit_events_pkey."""
    if changes:
        now = database_now(conn)
        # Later microseconds keep the order of `changes`.
        rows = [row_of(partition, change, now, place) for place, (partition, change) in enumerate(changes)]
        conn.exec_driver_sql(_NOTE, (json_text(rows),))


def row_of(partition: int, change: Change, now: datetime, place: int = 0) -> dict[str, Any]:
    """Return the row of a change. The random part of its ID separates processes that write in one microsecond."""
    event_id = UUID(int=(to_micros(now) + place << 64 | int.from_bytes(os.urandom(8), "big")))
    return {"partition_id": partition, "event_id": event_id, "at": now, **vars(change)}


def page(shards: ShardMap, conditions: AuditFilter, before: UUID | None, limit: int) -> list[Any]:
    """Return events older than `before`, newest first. Index: audit_events_newest. Cost: one statement a shard."""
    statement = (
        select(audit_events)
        .where(*_clauses(conditions))
        .order_by(audit_events.c.event_id.desc())
        .limit(limit)
    )
    if before is not None:
        statement = statement.where(audit_events.c.event_id < before)
    events: dict[UUID, Any] = {}
    for shard in spares.without_empty(shards):
        for row in transactions.run(shard, lambda conn: conn.execute(statement).all()):
            events[row.event_id] = row  # a partition that is being moved is in two shards
    return sorted(events.values(), key=lambda row: row.event_id, reverse=True)[:limit]


def _clauses(conditions: AuditFilter) -> list[Any]:
    clauses = [audit_events.c.namespace == conditions.namespace]
    exact = {name: getattr(conditions, name) for name in ("actor", "operation", "target")}
    clauses += [audit_events.c[name] == value for name, value in exact.items() if value is not None]
    if conditions.target is not None:  # for the index audit_events_target
        clauses.append(func.left(audit_events.c.target, 200) == conditions.target[:200])
    if conditions.start is not None:
        clauses.append(audit_events.c.at >= conditions.start)
    if conditions.end is not None:
        clauses.append(audit_events.c.at < conditions.end)
    return clauses
