"""Registry of the Celery apps that workers and beats have, in the first shard.

An app stays for a day after its last process, so that its tasks wait through an outage instead of being sent
without its routes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg

from tocsin.config.queues import parse_queue
from tocsin.model.served_teams import ServedTeams
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import APP_PREFIX

# Index: celery_apps_pkey. Names are only added, since two releases of an app may run together.
_REGISTER = """
INSERT INTO celery_apps AS a (namespace, app, pool, tasks, teams, broker, destinations, seen_at)
SELECT %s, %s, pool, %s::text[], %s::text[], %s, %s::text[], clock_timestamp()
FROM unnest(%s::text[]) pool ORDER BY pool
ON CONFLICT (namespace, app, pool) DO UPDATE
SET seen_at = excluded.seen_at, teams = excluded.teams, broker = excluded.broker,
    destinations = excluded.destinations,
    tasks = CASE WHEN a.tasks @> excluded.tasks THEN a.tasks
                 ELSE ARRAY(SELECT DISTINCT unnest(a.tasks || excluded.tasks)) END
"""
# The table has a few rows.
_RECENT = """
SELECT namespace, app, pool, tasks, teams, broker, destinations FROM celery_apps
WHERE seen_at > clock_timestamp() - interval '1 day'
"""
_SERVED = """
SELECT DISTINCT name FROM workers, unnest(queues) name
WHERE expires_at > clock_timestamp() AND duty = 'serving' AND strpos(name, '@' || %s) > 0
"""


class RegisteredApp(NamedTuple):
    """Celery app that a process of this team and pool has."""

    namespace: str
    name: str
    pool: str
    tasks: frozenset[str]
    teams: ServedTeams
    broker: str | None  # None: registered by 0.4.0
    destinations: frozenset[str]


def register(conn: psycopg.Connection[Any], app: RegisteredApp, pools: Sequence[str]) -> None:
    """Record that a process of these pools has the app now."""
    fields = sorted(app.tasks), app.teams.column, app.broker, sorted(app.destinations)
    conn.execute(_REGISTER, (app.namespace, app.name, *fields, list(pools)))


def recent(conn: psycopg.Connection[Any]) -> list[RegisteredApp]:
    """Return the apps that a process had within the last day."""
    return [
        RegisteredApp(
            namespace, name, pool, frozenset(tasks), ServedTeams.of(teams), broker, frozenset(names or ())
        )
        for namespace, name, pool, tasks, teams, broker, names in conn.execute(_RECENT)
    ]


def served_pools(conn: psycopg.Connection[Any]) -> set[str]:
    """Return the pools of apps, as `<pool>@celery:<name>`, whose queues have workers for all tiers."""
    served = {parse_queue(name) for (name,) in conn.execute(_SERVED, (APP_PREFIX,))}
    return {pool for _, pool in served if all((tier, pool) in served for tier in Tier)}
