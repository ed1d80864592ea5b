"""Indexes that migrations build without a lock that writers wait for."""

from __future__ import annotations

from alembic import op
from sqlalchemy import text

from tocsin.store.schema.lock_timeouts import lock_timeout
from tocsin.store.shards.transactions import driver

# Days whose index is not a part of that of the whole table.
_MISSING = text("""
SELECT d.inhrelid::regclass::text FROM pg_inherits d
WHERE d.inhparent = CAST(:table AS regclass) AND NOT EXISTS (
    SELECT FROM pg_inherits p JOIN pg_index i ON i.indexrelid = p.inhrelid
    WHERE p.inhparent = CAST(:name AS regclass) AND i.indrelid = d.inhrelid)
ORDER BY 1
""")


def create(name: str, on: str) -> None:
    """Create an index of a table without days; one that an interrupted attempt has left is replaced."""
    with op.get_context().autocommit_block():
        _build(name, on)


def create_daily(table: str, suffix: str, on: str) -> None:
    """Create the index `<table>_<suffix>` of a table with days; an interrupted attempt is continued.

    Days that are made from now on have the index. Those that exist get it one by one.
    """
    name = f"{table}_{suffix}"
    with op.get_context().autocommit_block():
        op.execute(f"CREATE INDEX IF NOT EXISTS {name} ON ONLY {table} {on}")
        for (day,) in op.get_bind().execute(_MISSING, {"table": table, "name": name}).fetchall():
            _build(f"{day}_{suffix}", f"{day} {on}")
            op.execute(f"ALTER INDEX {name} ATTACH PARTITION {day}_{suffix}")


def _build(name: str, on: str) -> None:
    # These statements block no others, so their own waits need no limit.
    with lock_timeout(driver(op.get_bind()), "0"):
        op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
        op.execute(f"CREATE INDEX CONCURRENTLY {name} ON {on}")
