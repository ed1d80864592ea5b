"""Tables of tocsin in an application's database, and one interface to psycopg, SQLAlchemy and Django.

`workflows/steps.py` and `client/outbox.py` write to these tables in the application's own transactions; see
docs/guides/transactions.md. No library is imported here before the application has passed one of its objects.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from tocsin.errors import TocsinError

SCHEMA = (
    """CREATE TABLE IF NOT EXISTS tocsin_steps (
    key text PRIMARY KEY,
    result text,
    created_at timestamptz NOT NULL DEFAULT now()
)""",
    "CREATE INDEX IF NOT EXISTS tocsin_steps_age ON tocsin_steps (created_at)",
    """CREATE TABLE IF NOT EXISTS tocsin_outbox (
    id uuid PRIMARY KEY,
    position bigint GENERATED ALWAYS AS IDENTITY UNIQUE,
    workflow_id text NOT NULL,
    serial_key text,
    request text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    first_sent_at timestamptz,
    sender text,
    error text
)""",
    "CREATE INDEX IF NOT EXISTS tocsin_outbox_workflow ON tocsin_outbox (workflow_id, position)",
    "CREATE INDEX IF NOT EXISTS tocsin_outbox_serial ON tocsin_outbox (serial_key, position)",
)
"""Statements that create the tables, for an application's migrations."""

_UNDEFINED_TABLE = "42P01"
_PENDING = "tocsin_after_commit"  # key in `Session.info`
# Number of Django's atomic blocks, by alias, that were open when a test began to execute an activity.
outer_atomic_blocks: ContextVar[dict[str, int]] = ContextVar("tocsin_outer_atomic_blocks")


class TransactionError(TocsinError):
    """Connection of an unsupported library or database, or in the wrong state."""


def create_tables(connection: Any) -> None:
    """Create the tables if they are missing; in the connection's transaction if it has one."""
    database = adapt(connection, is_async=False)
    if database.in_transaction():
        for statement in SCHEMA:
            database.execute(statement)
    else:
        with database.begin():
            create_tables(connection)


class Database:
    """Connection of an application. For an async one, `begin` and `execute` return the async equivalents."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""
        raise NotImplementedError

    def autocommits(self) -> bool:
        """Return whether a statement would now be committed by itself."""
        raise NotImplementedError

    def begin(self) -> Any:
        """Return the context manager of a new transaction."""
        raise NotImplementedError

    def execute(self, statement: str, **values: Any) -> Any:
        """Execute a statement with `%(name)s` parameters and return its rows."""
        raise NotImplementedError

    def has_commit_hook(self) -> bool:
        """Return whether `after_commit` has an effect."""
        return False

    def after_commit(self, callback: Callable[[Database], None]) -> None:
        """Call a function with an idle connection after the commit, if the library has a hook for that."""


class _Psycopg(Database):
    def in_transaction(self) -> bool:
        return self.connection.info.transaction_status.name in ("ACTIVE", "INTRANS", "INERROR")

    def autocommits(self) -> bool:
        return self.connection.autocommit and not self.in_transaction()

    def begin(self) -> Any:
        return self.connection.transaction()

    def execute(self, statement: str, **values: Any) -> Any:
        with _explained(), self._cursor() as cursor:
            cursor.execute(statement, values)
            return cursor.fetchall() if cursor.description else []

    def _cursor(self) -> Any:
        from psycopg.rows import tuple_row

        return self.connection.cursor(row_factory=tuple_row)


class _AsyncPsycopg(_Psycopg):
    async def execute(self, statement: str, **values: Any) -> Any:
        with _explained():
            async with self._cursor() as cursor:
                await cursor.execute(statement, values)
                return await cursor.fetchall() if cursor.description else []


class DjangoDatabase(Database):
    """Connection of Django. In tests, a savepoint takes the place of a transaction."""

    def in_transaction(self) -> bool:
        if depth := outer_atomic_blocks.get({}).get(self.connection.alias):
            return len(self.connection.atomic_blocks) > depth
        return not self.autocommits()

    def is_durable(self) -> bool:
        """Return whether no transaction is open, except that of a `TestCase`."""
        from django.db import transaction

        if not self.connection.in_atomic_block:
            return self.autocommits()
        try:
            with transaction.atomic(self.connection.alias, savepoint=False, durable=True):
                return True
        except RuntimeError:
            return False

    def autocommits(self) -> bool:
        return bool(self.connection.get_autocommit())

    def begin(self) -> Any:
        from django.db import transaction

        return transaction.atomic(self.connection.alias)

    def execute(self, statement: str, **values: Any) -> Any:
        with _explained(), self.connection.cursor() as cursor:
            cursor.execute(statement, values)
            return cursor.fetchall() if cursor.description else []

    def has_commit_hook(self) -> bool:
        return bool(self.connection.in_atomic_block)

    def after_commit(self, callback: Callable[[Database], None]) -> None:
        if self.has_commit_hook():
            self.connection.on_commit(lambda: callback(self))


class _SqlAlchemy(Database):
    """Connection or Session. A Connection has no hook after the commit: its `commit` event comes before."""

    def in_transaction(self) -> bool:
        return bool(self.connection.in_transaction())

    def autocommits(self) -> bool:
        return False  # `execute` checks, because a Session has no connection before its first statement

    def begin(self) -> Any:
        return self.connection.begin()

    def execute(self, statement: str, **values: Any) -> Any:
        from sqlalchemy import text

        connection = self.connection.connection() if self._is_session() else self.connection
        _require_postgres(connection.dialect.name)
        if connection.connection.dbapi_connection.autocommit:
            raise TransactionError(
                "the connection has the isolation level AUTOCOMMIT: use one that has transactions"
            )
        with _explained():
            result = connection.execute(text(re.sub(r"%\((\w+)\)s", r":\1", statement)), values)
        return result.all() if result.returns_rows else []

    def has_commit_hook(self) -> bool:
        from sqlalchemy import Engine

        # A Session that is bound to a Connection may be a part of a transaction that it does not commit.
        return self._is_session() and isinstance(self.connection.get_bind(), Engine)

    def after_commit(self, callback: Callable[[Database], None]) -> None:
        session = self.connection
        if self.has_commit_hook():
            if _PENDING not in session.info:
                _listen(session)
            session.info[_PENDING].append(callback)

    def _is_session(self) -> bool:
        return _is_instance(self.connection, "sqlalchemy.orm", "Session")


class _AsyncSqlAlchemy(_SqlAlchemy):
    async def execute(self, statement: str, **values: Any) -> Any:
        return await self.connection.run_sync(lambda sync: _SqlAlchemy(sync).execute(statement, **values))

    def has_commit_hook(self) -> bool:
        return _SqlAlchemy(getattr(self.connection, "sync_session", None)).has_commit_hook()

    def after_commit(self, callback: Callable[[Database], None]) -> None:
        """Call the function in SQLAlchemy's greenlet, in which the sync interface does not block."""
        if session := getattr(self.connection, "sync_session", None):
            _SqlAlchemy(session).after_commit(callback)


def _listen(session: Any) -> None:
    """Call a Session's pending callbacks after each commit, when its connection is back in the pool."""
    from sqlalchemy.event import listen
    from sqlalchemy.orm import Session

    pending: list[Callable[[Database], None]] = session.info.setdefault(_PENDING, [])
    committed: list[Callable[[Database], None]] = []

    def on_commit(session: Any) -> None:
        if not session.in_nested_transaction():
            committed.extend(pending)

    def on_end(session: Any, transaction: Any) -> None:
        if transaction.parent is not None:
            return
        callbacks = committed.copy()
        pending.clear()
        committed.clear()
        if callbacks:
            with Session(session.get_bind()) as idle:
                for callback in callbacks:
                    callback(_SqlAlchemy(idle))

    listen(session, "after_commit", on_commit)
    listen(session, "after_transaction_end", on_end)


_SESSION_REGISTRIES = (
    ("sqlalchemy.orm", "scoped_session"),
    ("sqlalchemy.ext.asyncio", "async_scoped_session"),
)
_ADAPTERS: tuple[tuple[str, str, type[Database]], ...] = (
    ("psycopg", "Connection", _Psycopg),
    ("psycopg", "AsyncConnection", _AsyncPsycopg),
    ("sqlalchemy.engine", "Connection", _SqlAlchemy),
    ("sqlalchemy.orm", "Session", _SqlAlchemy),
    ("sqlalchemy.ext.asyncio", "AsyncConnection", _AsyncSqlAlchemy),
    ("sqlalchemy.ext.asyncio", "AsyncSession", _AsyncSqlAlchemy),
    ("django.db.backends.base.base", "BaseDatabaseWrapper", DjangoDatabase),
    ("django.utils.connection", "ConnectionProxy", DjangoDatabase),
)


def adapt(connection: Any, *, is_async: bool) -> Database:
    """Return the interface to an application's connection. Raises TransactionError."""
    if any(_is_instance(connection, *registry) for registry in _SESSION_REGISTRIES):
        connection = connection()
    name = f"{type(connection).__module__}.{type(connection).__qualname__}"
    adapter = next((kind for *where, kind in _ADAPTERS if _is_instance(connection, *where)), None)
    if adapter is None:
        raise TransactionError(
            f"{name} is not a supported connection: pass a PostgreSQL connection of psycopg 3, a Connection or "
            "Session of SQLAlchemy, or django.db.connection"
        )
    if is_async != (adapter in (_AsyncPsycopg, _AsyncSqlAlchemy)):
        raise TransactionError(
            f"{name} is a sync connection: use `with` and tocsin.Client, in a sync function"
            if is_async
            else f"{name} is an async connection: use `async with` and tocsin.AsyncClient"
        )
    if adapter is DjangoDatabase:
        _require_postgres(connection.vendor)
    if _is_instance(session := getattr(connection, "sync_session", connection), "sqlalchemy.orm", "Session"):
        _require_bind(session)
    return adapter(connection)


def _is_instance(value: object, module: str, name: str) -> bool:
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _require_bind(session: Any) -> None:
    from sqlalchemy.exc import UnboundExecutionError

    try:
        session.get_bind()
    except UnboundExecutionError:
        raise TransactionError(
            "the Session has no default engine: add bind=engine, for the database with the tables of tocsin"
        ) from None


def _require_postgres(vendor: str) -> None:
    if vendor != "postgresql":
        raise TransactionError(f"the database is {vendor}: transactions with tocsin need PostgreSQL")


@contextmanager
def _explained() -> Iterator[None]:
    """Raise TransactionError if a table is missing. Django and SQLAlchemy wrap the driver's error."""
    try:
        yield
    except Exception as error:
        causes, names = (error, error.__cause__), ("sqlstate", "pgcode")  # psycopg2 has the second name
        if _UNDEFINED_TABLE in (getattr(cause, name, None) for cause in causes for name in names):
            raise TransactionError(
                "the tables of tocsin are missing in the application's database: execute "
                "tocsin.transactions.SCHEMA in a migration, or call tocsin.transactions.create_tables(connection)"
            ) from error
        raise
