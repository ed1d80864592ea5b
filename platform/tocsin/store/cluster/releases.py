"""Registered releases, in the first shard. The table has a row for each deployment within the retention."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from psycopg import AsyncConnection, Connection

from tocsin.model.release import Release, Releases

# Workers of one release may have different pools and modules.
_REGISTER = """
INSERT INTO releases AS r (name, pools, functions, sources) VALUES (%s, %s, %s, %s)
ON CONFLICT (name) DO UPDATE SET seen_at = clock_timestamp(),
    pools = ARRAY(SELECT DISTINCT unnest(r.pools || excluded.pools)),
    functions = ARRAY(SELECT DISTINCT unnest(r.functions || excluded.functions)),
    sources = ARRAY(SELECT DISTINCT unnest(r.sources || excluded.sources))
"""
_READ = """
SELECT name, pools, functions, sources, created_at, activated_at, count(w.worker_id) FROM releases r
LEFT JOIN workers w ON w.release = r.name AND w.expires_at > clock_timestamp() AND w.duty = 'serving' GROUP BY name
"""
_ACTIVATE = "UPDATE releases SET activated_at = clock_timestamp() WHERE name = %s"


async def register(
    conn: AsyncConnection[Any],
    name: str,
    pools: Sequence[str],
    functions: Sequence[str],
    sources: Sequence[str],
) -> None:
    """Add the pools and workflows of a worker to its release."""
    await conn.execute(_REGISTER, (name, list(pools), list(functions), list(sources)))


def read(conn: Connection[Any]) -> Releases:
    """Return all releases."""
    return _releases(conn.execute(_READ))


async def read_async(conn: AsyncConnection[Any]) -> Releases:
    """Return all releases."""
    return _releases(await (await conn.execute(_READ)).fetchall())


def activate(conn: Connection[Any], name: str) -> None:
    """Make a release the current one."""
    conn.execute(_ACTIVATE, (name,))


def _releases(rows: Iterable[Any]) -> Releases:
    return Releases(
        Release(
            name=name, pools=frozenset(pools), functions=frozenset(functions), created_at=created_at,
            activated_at=activated_at, workers=workers, sources=frozenset(sources),
        )
        for name, pools, functions, sources, created_at, activated_at, workers in rows
    )  # fmt: skip
