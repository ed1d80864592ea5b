"""Limits on waiting for a lock, and table locks that do not wait behind a vacuum.

A request for a table lock blocks the statements that come after it, so it must give up soon. PostgreSQL, however,
cancels an autovacuum only for a request that has waited for `deadlock_timeout`. So the vacuum's own lock mode, SHARE
UPDATE EXCLUSIVE, is requested first: it conflicts with no reader or writer, and can wait that long.

Weakness: a manual VACUUM and an autovacuum against wraparound are not cancelled; the request then times out.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

from psycopg import Connection

from tocsin.store.shards.connections import is_direct, transaction

_SET = "SELECT set_config('lock_timeout', %s, %s)"
_TABLE_WAIT = "500ms"
_CANCEL_WAIT_MS = 1000  # for a cancelled autovacuum to end
_TIMEOUTS = (
    "SELECT current_setting('lock_timeout'), setting::int8 FROM pg_settings WHERE name = 'deadlock_timeout'"
)
# Shared memory and system catalogs. Only privileged roles see which sessions are vacuums, so the lock's mode decides.
_VACUUMED = """
WITH held AS MATERIALIZED (
    SELECT relation FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock' AND granted AND pid <> pg_backend_pid()
      AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
SELECT c.oid::regclass::text FROM held JOIN pg_class c ON held.relation IN (c.oid, c.reltoastrelid)
LEFT JOIN pg_inherits i ON i.inhrelid = c.oid
WHERE c.relkind = 'r' AND ARRAY[c.oid, i.inhparent] && ARRAY(SELECT to_regclass(t)::oid FROM unnest(%s::text[]) t)
LIMIT 1
"""
# Changes nothing, as TOAST tables have no fillfactor. Unlike LOCK TABLE, it also locks the TOAST table, which has
# its own vacuum.
_LOCK_LIKE_VACUUM = "ALTER TABLE {table} RESET (toast.fillfactor)"


@contextmanager
def lock_timeout(connection: Connection[Any], limit: str) -> Iterator[None]:
    """Limit how long the statements of this block wait for a lock. Needs autocommit mode.

    The session's previous limit applies again afterwards. RESET would choose the server's, which is usually none.
    """
    if not is_direct(connection):
        with connection.transaction():
            connection.execute(_SET, (limit, True))
            yield
        return
    ((previous,),) = connection.execute("SHOW lock_timeout").fetchall()
    connection.execute(_SET, (limit, False))
    try:
        yield
    finally:
        if not connection.closed:
            connection.execute(_SET, (previous, False))


def cancel_vacuums(connection: Connection[Any], tables: Collection[str]) -> None:
    """End the autovacuums of these tables and their partitions, until the end of the caller's transaction.

    Call it before any lock that blocks others. Raises LockNotAvailable.
    """
    # A cancelled autovacuum continues with its next table, which may be another one of these.
    while vacuumed := connection.execute(_VACUUMED, (list(tables),), prepare=False).fetchone():
        ((previous, deadlock_timeout_ms),) = connection.execute(_TIMEOUTS).fetchall()
        connection.execute(_SET, (str(deadlock_timeout_ms + _CANCEL_WAIT_MS), True))
        connection.execute(_LOCK_LIKE_VACUUM.format(table=vacuumed[0]))
        connection.execute(_SET, (previous, True))


@contextmanager
def locking_transaction(connection: Connection[Any], table: str, limit: str = _TABLE_WAIT) -> Iterator[None]:
    """Open a transaction whose statements lock this table, and wait at most `limit` for a lock.

    Raises LockNotAvailable.
    """
    with transaction(connection):
        cancel_vacuums(connection, [table])
        connection.execute(_SET, (limit, True))
        yield
