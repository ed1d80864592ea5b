"""Maintenance mode of the whole cluster: while it is active, nodes fire no schedules.

Every shard stores it in its single row of `shard_identity`, which nodes read every two seconds anyway
(`partition_locations`). Due triggers stay stored. When nodes resume, these triggers are late, as after any outage,
and each job's catch-up policy applies.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import Connection, Executable, func, select, text, update

from tocsin.errors import ShardUnavailableError
from tocsin.store.schema.tables import shard_identity
from tocsin.store.shards import ShardMap, spares, transactions

# The window explains late runs, and excuses them from service levels.
_END = text("""
WITH ended AS (
    UPDATE shard_identity
    SET halted_at = NULL, halt_reason = NULL, last_halted_at = halted_at, resumed_at = clock_timestamp()
    WHERE halted_at IS NOT NULL RETURNING last_halted_at, resumed_at
)
INSERT INTO maintenance_windows (began_at, ended_at, reason)
SELECT last_halted_at, resumed_at, (SELECT halt_reason FROM shard_identity) FROM ended
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Halt:
    """Start and reason of a maintenance."""

    since: datetime
    reason: str | None


def read(shards: ShardMap) -> Halt | None:
    """Return the maintenance that is active in any shard, or None. Raises ShardUnavailableError."""
    halts = [halt for shard in spares.without_empty(shards) if (halt := transactions.run(shard, _halt))]
    return min(halts, key=lambda halt: halt.since, default=None)


def begin(shards: ShardMap, reason: str | None) -> None:
    """Halt every shard; shards already halted stay unchanged. Raises ShardUnavailableError, see `_everywhere`."""
    values = {"halted_at": func.clock_timestamp(), "halt_reason": reason}
    _everywhere(shards, update(shard_identity).where(shard_identity.c.halted_at.is_(None)).values(values))


def end(shards: ShardMap) -> None:
    """Let every shard fire again. Raises ShardUnavailableError, see `_everywhere`."""
    _everywhere(shards, _END)


def _everywhere(shards: ShardMap, statement: Executable) -> None:
    """Update every reachable shard, then raise if one was not; calling it again completes the change."""
    failed: ShardUnavailableError | None = None
    for shard in spares.without_empty(shards):
        try:
            transactions.run(shard, lambda conn: conn.execute(statement))
        except ShardUnavailableError as error:
            failed = error
    if failed is not None:
        raise failed


def _halt(conn: Connection) -> Halt | None:
    """Read the shard's maintenance. Index: none; the table has one row."""
    row = conn.execute(select(shard_identity.c.halted_at, shard_identity.c.halt_reason)).one()
    return Halt(since=row.halted_at, reason=row.halt_reason) if row.halted_at else None
