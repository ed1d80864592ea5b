"""Registered releases, in the first shard. The table has a row for each deployment within the retention."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, NamedTuple

from psycopg import AsyncConnection, Connection

from tocsin.errors import InvalidError, Problem
from tocsin.model.parameters import Parameters
from tocsin.model.release import Release, Releases, changed_modules
from tocsin.model.served_teams import ServedTeams

_LOCK = """
INSERT INTO releases (name, pools, functions, sources) VALUES (%s, '{}', '{}', '{}')
ON CONFLICT (name) DO UPDATE SET seen_at = clock_timestamp() RETURNING sources, teams, pools, functions || activities
"""
# Workers of one release may have different pools and modules.
_ADD = """
UPDATE releases SET pools = ARRAY(SELECT DISTINCT unnest(pools || %s::text[])),
    functions = ARRAY(SELECT DISTINCT unnest(functions || %s::text[])),
    sources = ARRAY(SELECT DISTINCT unnest(sources || %s::text[])),
    activities = ARRAY(SELECT DISTINCT unnest(activities || %s::text[])),
    parameters = CASE WHEN parameters ?& %s::text[] THEN parameters ELSE %s::jsonb || coalesce(parameters, '{}') END,
    teams = %s::text[]
WHERE name = %s
"""
# Workers read this twice a second, so it leaves out the parameters that they have.
_READ = """
SELECT name, pools, functions, activities, sources, r.teams, created_at, activated_at, count(w.worker_id),
       CASE WHEN name || ':' || cardinality(functions) <> ALL(%s::text[]) THEN parameters END
FROM releases r
LEFT JOIN workers w ON w.release = r.name AND w.expires_at > clock_timestamp() AND w.duty = 'serving' GROUP BY name
"""
_ACTIVATE = "UPDATE releases SET activated_at = clock_timestamp() WHERE name = %s"
_WORKERS = """
SELECT worker_id, release, CASE WHEN duty = 'serving' THEN queues END FROM workers
WHERE expires_at > clock_timestamp()
"""


class Registration(NamedTuple):
    """Part of a release that one worker has."""

    name: str
    pools: Sequence[str]
    teams: ServedTeams
    workflows: Mapping[str, Parameters]
    sources: Sequence[str]
    activities: Sequence[str]


class Worker(NamedTuple):
    """Live worker; it has `queues` while it is in service."""

    worker_id: str
    release: str | None
    queues: list[str] | None


def register(conn: Connection[Any], worker: Registration) -> bool:
    """Add a worker's part to its release; return whether that extends the parts of other workers.

    Raises InvalidError if the name is that of other code.
    """
    with conn.transaction():
        ((sources, teams, pools, names),) = conn.execute(_LOCK, (worker.name,)).fetchall()
        if changed := changed_modules(worker.sources, sources):
            raise _name_in_use(f"release {worker.name} exists with other code in {', '.join(changed)}")
        if not worker.teams.overlaps(ServedTeams.of(teams)):
            raise _name_in_use(f"release {worker.name} belongs to another team")
        functions = list(worker.workflows)
        parameters = json.dumps({name: asdict(value) for name, value in worker.workflows.items()})
        lists = list(worker.pools), functions, list(worker.sources), list(worker.activities), functions
        conn.execute(_ADD, (*lists, parameters, worker.teams.column, worker.name))
    is_covered = {*worker.pools} <= {*pools} and {*functions, *worker.activities} <= {*names}
    return bool(pools) and not is_covered


def _name_in_use(detail: str) -> InvalidError:
    fix = "give this code a new name, and run `tocsin release activate` with it"
    return InvalidError([Problem(pointer="TOCSIN_RELEASE", code="setting", detail=detail, fix=fix)])


def read(conn: Connection[Any]) -> Releases:
    """Return all releases."""
    return _releases(conn.execute(_READ, ([],)), Releases())


async def read_async(conn: AsyncConnection[Any], earlier: Releases) -> Releases:
    """Return all releases, with the parameters of an `earlier` result where these are complete."""
    complete = [f"{release.name}:{len(release.parameters)}" for release in earlier.ranked]
    return _releases(await (await conn.execute(_READ, (complete,))).fetchall(), earlier)


def activate(conn: Connection[Any], name: str) -> None:
    """Make a release the current one."""
    conn.execute(_ACTIVATE, (name,))


def workers(conn: Connection[Any]) -> list[Worker]:
    """Return all live workers, also those without a release."""
    return [Worker(*row) for row in conn.execute(_WORKERS)]


def _releases(rows: Iterable[Any], earlier: Releases) -> Releases:
    cached = {release.name: release.parameters for release in earlier.ranked}
    return Releases(
        Release(
            name=name,
            pools=frozenset(pools),
            functions=frozenset(functions),
            activities=frozenset(activities),
            created_at=created_at,
            activated_at=activated_at,
            workers=count,
            sources=frozenset(sources),
            teams=ServedTeams.of(teams),
            parameters=_parameters(stored) if stored else cached.get(name, {}),
        )
        for name, pools, functions, activities, sources, teams, created_at, activated_at, count, stored in rows
    )


def _parameters(stored: Mapping[str, Any]) -> dict[str, Parameters]:
    return {
        function: Parameters(fields["positions"], fields["named"], fields["has_var_args"])
        for function, fields in stored.items()
    }
