"""Second team for tests of the filters by team.

Most statements also select a partition, which depends on the team. That hides a missing filter unless both teams
have the same partition, so the names here are chosen to collide.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from starlette.testclient import TestClient

from tests.support.api import Api
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.store.concurrency.permits import home_of
from tocsin_api.app import create_app

# Has the home partition of `default`, and begins with that name, so that a prefix without its slash matches it.
OTHER_TEAM = next(team for n in count() if home_of(team := f"default-{n}") == home_of("default"))
TEAMS = ("default", OTHER_TEAM)


def colliding_name(stem: str, prefix: str = "") -> str:
    """Return a name that is in the same partition for both teams; the store puts `prefix` before it."""
    names = (f"{stem}-{n}" for n in count())
    return next(
        name for name in names if len({partition_of_name(team, prefix + name) for team in TEAMS}) == 1
    )


@contextmanager
def other_team(api: Api, settings: Settings) -> Iterator[Api]:
    """Provide an API for OTHER_TEAM on the same database."""
    with TestClient(create_app(settings.model_copy(update={"namespace": OTHER_TEAM}))) as http:
        yield Api(http, api.db, api.url)


def listed(api: Api, path: str, field: str, key: str = "items") -> list[Any]:
    """Return a field of each item of a list."""
    response = api.http.get(path)
    assert response.status_code == 200, response.text
    return [item[field] for item in response.json()[key]]


def start_run(api: Api, name: str) -> str:
    """Start a run of a job and return its ID."""
    return str(api.http.post(f"/jobs/name:{name}/runs").json()["runId"])


def start_workflow(api: Api, workflow_id: str, **fields: Any) -> str:
    """Start a workflow and return the ID of its run."""
    response = api.http.post("/workflows", json={"workflow": "shop.pay", "id": workflow_id, **fields})
    assert response.status_code == 201, response.text
    return str(response.json()["runId"])
