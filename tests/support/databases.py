"""Databases for tests: a migrated template once per session, a copy of it per test."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import psycopg
from psycopg import sql

from tests.support.patience import eventually
from tests.support.postgres import major_version
from tocsin.embedded import EmbeddedPostgres

TEMPLATE = "tocsin_template"


def libpq(url: str) -> str:
    """Convert a SQLAlchemy URL to a plain libpq URL."""
    return url.replace("postgresql+psycopg://", "postgresql://", 1)


@contextmanager
def role_without_tables(url: str) -> Iterator[str]:
    """Yield the database's URL for a role that may read and write every table, and owns none."""
    name = "without_tables"
    with psycopg.connect(libpq(url), autocommit=True) as conn:
        conn.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{name}'")
        conn.execute(f"GRANT pg_read_all_data, pg_write_all_data, pg_monitor TO {name}")
        try:
            yield f"postgresql://{name}:{name}@{url.partition('@')[2]}"
        finally:
            conn.execute(f"DROP ROLE {name}")


@contextmanager
def limited_role(url: str, role: str, connections: int) -> Iterator[str]:
    """Yield the address with a role that has the owner's rights, and may open this many connections."""
    with psycopg.connect(libpq(url), autocommit=True) as conn:
        conn.execute(f"CREATE ROLE {role} LOGIN PASSWORD 'x' IN ROLE tocsin CONNECTION LIMIT {connections}")
        conn.execute(f"ALTER ROLE {role} SET role = tocsin")
        try:
            yield f"postgresql://{role}:x@{url.partition('@')[2]}"
        finally:
            conn.execute(f"DROP ROLE {role}")


@dataclass(slots=True)
class Databases:
    """Helper that creates and drops databases on one server."""

    server: EmbeddedPostgres
    _connection: psycopg.Connection[Any]
    _names: itertools.count[int] = field(default_factory=itertools.count)

    def make_template(self, upgrade: Callable[[str], None]) -> None:
        """Create the template and bring it to the newest schema."""
        self._connection.execute(sql.SQL("CREATE DATABASE {}").format(sql.Identifier(TEMPLATE)))
        upgrade(self.server.url_of(TEMPLATE))
        # Otherwise the first statements in each copy would clean up the catalog after the migrations.
        with psycopg.connect(libpq(self.server.url_of(TEMPLATE)), autocommit=True) as connection:
            catalogs = "SELECT string_agg(tablename, ',') FROM pg_tables WHERE schemaname = 'pg_catalog' AND tablespace IS NULL"
            connection.execute(f"VACUUM (FULL, FREEZE, ANALYZE) {scalar(connection, catalogs)}".encode())
        # A forgotten connection of the migration would make every copy fail; close them all.
        self._connection.execute(
            sql.SQL("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {}").format(
                TEMPLATE
            )
        )
        self._connection.execute(
            sql.SQL("ALTER DATABASE {} ALLOW_CONNECTIONS false").format(sql.Identifier(TEMPLATE))
        )

    def create(self, *, template: str = "template1") -> str:
        """Create a database and return its name."""
        name = f"test_{next(self._names)}"
        # Copying files takes half as long as writing each block to the log. PostgreSQL 14 always copies.
        strategy = " STRATEGY file_copy" if major_version(self.server) > 14 else ""
        statement = sql.SQL("CREATE DATABASE {} TEMPLATE {}" + strategy)
        self._connection.execute(statement.format(sql.Identifier(name), sql.Identifier(template)))
        return name

    def drop(self, name: str) -> None:
        """Drop a database, closing any remaining connections."""
        self._connection.execute(
            sql.SQL("DROP DATABASE IF EXISTS {} WITH (FORCE)").format(sql.Identifier(name))
        )


def scalar(conn: psycopg.Connection[Any], query: str, *parameters: object) -> Any:
    """Return the first value of the query's first row."""
    return conn.execute(query.encode(), parameters or None).fetchall()[0][0]


def truncate(url: str, tables: str) -> None:
    """Empty tables that running processes use.

    TRUNCATE locks them in another order than the processes do, so it gives way long before a deadlock is detected.
    """
    with psycopg.connect(libpq(url), autocommit=True) as conn:
        conn.execute("SET lock_timeout = '20ms'")

        def is_truncated() -> bool:
            with suppress(psycopg.errors.LockNotAvailable):
                conn.execute(f"TRUNCATE {tables}".encode())
                return True
            return False

        eventually(is_truncated)
