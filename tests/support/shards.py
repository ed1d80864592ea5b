"""Helpers for tests with several shards: distinct database identities and temporary outages."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from tests.support.databases import Databases, libpq


def own_identity(url: str) -> str:
    """Give a copy of the template an identity of its own, as `tocsin db upgrade` gives a new database."""
    with psycopg.connect(libpq(url), autocommit=True) as conn:
        conn.execute("UPDATE shard_identity SET identity = gen_random_uuid()")
    return url


@contextmanager
def away(databases: Databases, url: str) -> Iterator[None]:
    """Terminate all connections to the database, and reject new ones during this block."""
    name = psycopg.conninfo.conninfo_to_dict(libpq(url))["dbname"]
    with psycopg.connect(libpq(databases.server.url_of("postgres")), autocommit=True) as conn:
        conn.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        conn.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s", (name,))
        try:
            yield
        finally:
            conn.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")
