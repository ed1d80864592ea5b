"""Registry of the Celery apps that workers and beats have, in the first shard.

An app stays for a day after its last process, so that its tasks wait through an outage instead of being sent
without its routes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg

# Index: celery_apps_pkey. Names are only added, since two releases of an app may run together.
_REGISTER = """
INSERT INTO celery_apps AS a (namespace, app, pool, tasks, seen_at)
SELECT %s, %s, pool, %s::text[], clock_timestamp() FROM unnest(%s::text[]) pool ORDER BY pool
ON CONFLICT (namespace, app, pool) DO UPDATE SET seen_at = excluded.seen_at, tasks = CASE
    WHEN a.tasks @> excluded.tasks THEN a.tasks ELSE ARRAY(SELECT DISTINCT unnest(a.tasks || excluded.tasks)) END
"""
# The table has a few rows.
_RECENT = (
    "SELECT namespace, app, pool, tasks FROM celery_apps WHERE seen_at > clock_timestamp() - interval '1 day'"
)


class RegisteredApp(NamedTuple):
    """Celery app that a process of this team and pool has."""

    namespace: str
    name: str
    pool: str
    tasks: frozenset[str]


def register(
    conn: psycopg.Connection[Any], namespace: str, name: str, tasks: Sequence[str], pools: Sequence[str]
) -> None:
    """Record that a process of these pools has the app now."""
    conn.execute(_REGISTER, (namespace, name, list(tasks), list(pools)))


def recent(conn: psycopg.Connection[Any]) -> list[RegisteredApp]:
    """Return the apps that a process had within the last day."""
    return [
        RegisteredApp(namespace, name, pool, frozenset(tasks))
        for namespace, name, pool, tasks in conn.execute(_RECENT)
    ]
