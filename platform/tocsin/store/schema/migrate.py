"""`tocsin db upgrade`: the migrations and functions of one shard, the partition rows of its range, and its days.

Several processes may upgrade at the same time: an advisory lock lets one work, and the others find nothing to do.

Nodes and workers continue meanwhile. Statements that come after a migration that waits for a lock have to wait as
well, so it gives up after a short time, lets them through and tries again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import psycopg
from alembic import command
from alembic.config import Config
from alembic.script import ScriptDirectory
from psycopg.pq import TransactionStatus
from sqlalchemy import Connection, create_engine, event, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.pool import NullPool

from tocsin.errors import TocsinError
from tocsin.ids import PARTITIONS
from tocsin.store.schema import days, functions, live_runs
from tocsin.store.schema.lock_timeouts import cancel_vacuums
from tocsin.store.schema.revisions import current as current
from tocsin.store.schema.revisions import head as head
from tocsin.store.schema.tables import metadata
from tocsin.store.shards import Shard, connections
from tocsin.store.shards.connections import DIALECT, connect_direct
from tocsin.store.shards.faults import Fault, classify
from tocsin.store.shards.transactions import driver

_LOCK = 0x70C51
_LOCK_WAIT = "1s"  # longest time for which a migration may block other statements
_TRIES = 60
_PAUSE = 1.0  # seconds between two tries
_PARTITIONS = text(
    "INSERT INTO partitions (partition_id) SELECT p FROM unnest(CAST(:wanted AS int2[])) AS p "
    "WHERE p NOT IN (SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL) ON CONFLICT DO NOTHING"
)
_MAY_MIGRATE = text("""
SELECT coalesce(has_schema_privilege(current_schema(), 'CREATE'), false)
   AND NOT EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('runs') AND NOT pg_has_role(relowner, 'USAGE'))
""")
_MAY_CREATE_SCHEMA = text("SELECT has_database_privilege(current_database(), 'CREATE')")


def config(connection: Connection | None = None) -> Config:
    """Return Alembic's configuration for this connection."""
    alembic_config = Config()
    alembic_config.set_main_option("script_location", str(Path(__file__).parent / "migrations"))
    alembic_config.attributes["connection"] = connection
    return alembic_config


def is_newer(revision: str | None) -> bool:
    """Return whether the database was upgraded by a newer release than this one."""
    return revision is not None and revision > head()


class NotOwnerError(TocsinError):
    """Role that may not change the schema."""

    code = "role_not_owner"


class LockedError(TocsinError):
    """Table that another session has locked for longer than a migration is retried."""

    code = "locked"


def _retry_locked(connection: Connection, work: Callable[[], None]) -> None:
    """Retry while a lock cannot be obtained; completed migrations stay committed. Raises LockedError."""
    connection.execute(text(f"SET lock_timeout = '{_LOCK_WAIT}'"))
    connection.commit()
    for _ in range(_TRIES):
        try:
            return work()
        except (OperationalError, psycopg.OperationalError) as error:
            if classify(error) not in (Fault.LOCK_TIMEOUT, Fault.DEADLOCK):
                raise
            connection.rollback()
            Event().wait(_PAUSE)
    raise LockedError("a long transaction has locked a table, or a vacuum of it cannot be cancelled")


def _run_migrations(connection: Connection) -> None:
    """Run the pending migrations. Each transaction first cancels the autovacuums, as it may lock any table."""
    conn = driver(connection)

    def before_statement(*_: object) -> None:
        if not conn.autocommit and conn.info.transaction_status == TransactionStatus.IDLE:
            cancel_vacuums(conn, metadata.tables)

    event.listen(connection, "before_cursor_execute", before_statement)
    try:
        command.upgrade(config(connection), "head")
    finally:
        event.remove(connection, "before_cursor_execute", before_statement)


def _lock_upgrade(connection: Connection) -> None:
    """Take the lock of the upgrade.

    It is polled: a waiting statement would have a snapshot, and CREATE INDEX CONCURRENTLY waits for all snapshots.
    """
    while not connection.execute(text("SELECT pg_try_advisory_lock(:key)"), {"key": _LOCK}).scalar_one():
        connection.commit()
        Event().wait(_PAUSE)
    connection.commit()


@contextmanager
def _session(url: str, *, declared_direct: bool) -> Iterator[Connection]:
    """Open a connection that keeps its session, without a time limit for statements. Raises PooledError."""
    shard = Shard(name="", url=url, direct_url=url if declared_direct else "")
    # Managed services set a limit for each role, and building an index takes longer.
    with closing(connect_direct(shard, session={"statement_timeout": "0"}, is_long_work=True)) as conn:
        conn.autocommit = False
        conn.prepare_threshold = None
        with create_engine(DIALECT, creator=lambda: conn, poolclass=NullPool).connect() as connection:
            yield connection


@contextmanager
def _autocommit(conn: psycopg.Connection[Any]) -> Iterator[psycopg.Connection[Any]]:
    conn.autocommit = True
    try:
        yield conn
    finally:
        conn.autocommit = False


def _missing_schema(connection: Connection) -> str | None:
    """Return the schema of TOCSIN_DATABASE_SCHEMA if it does not exist yet."""
    conn = driver(connection)
    assert isinstance(conn, connections.Connection)
    return (
        None
        if connection.scalar(text("SELECT current_schema()"))
        else conn.session.required.get("search_path")
    )


def pending(url: str, *, declared_direct: bool = False) -> list[tuple[str, str]]:
    """Return revision and description of the migrations that `upgrade` would run, in order. Changes nothing.

    Raises PooledError, ForeignDatabaseError and NotOwnerError if they could not be run.
    """
    with _session(url, declared_direct=declared_direct) as connection:
        present = current(connection) or ""
        if not connection.scalar(_MAY_CREATE_SCHEMA if _missing_schema(connection) else _MAY_MIGRATE):
            raise NotOwnerError("it cannot create tables, or does not own the existing ones")
    scripts = ScriptDirectory.from_config(config()).walk_revisions()
    return sorted(
        (script.revision, script.doc.partition("\n")[0]) for script in scripts if script.revision > present
    )


def upgrade(
    url: str,
    *,
    first: int = 0,
    last: int = PARTITIONS - 1,
    partitions: Collection[int] | None = None,
    days_back: int = 1,
    days_ahead: int = 7,
    declared_direct: bool = False,
) -> None:
    """Upgrade one shard, which holds partitions `first` to `last`, to the newest schema. Safe to repeat.

    The schema of a newer release stays unchanged: its migrations only add to what this release uses. `partitions` can
    be passed instead of a range. `declared_direct`: the address is from TOCSIN_DIRECT_URL, and may be that of a
    pooler in session mode. Raises PooledError behind any other pooler, ForeignDatabaseError and LockedError.
    """
    partition_ids = sorted(range(first, last + 1) if partitions is None else partitions)
    with _session(url, declared_direct=declared_direct) as connection:

        def migrate() -> None:
            present = current(connection)
            if schema := _missing_schema(connection):
                connection.execute(text(f'CREATE SCHEMA "{schema}"'))
            connection.commit()  # each migration has its own transaction, and some have none
            if present is None or present < head():
                _run_migrations(connection)
            connection.execute(_PARTITIONS, {"wanted": partition_ids})
            if not is_newer(present):
                functions.install(driver(connection))
            connection.commit()
            with _autocommit(driver(connection)) as conn:
                days.make_ahead(conn, back=days_back, ahead=days_ahead)
                live_runs.maintain(conn)

        _lock_upgrade(connection)
        try:
            _retry_locked(connection, migrate)
        finally:
            connection.rollback()
            connection.execute(text("SELECT pg_advisory_unlock(:key)"), {"key": _LOCK})
            connection.commit()
