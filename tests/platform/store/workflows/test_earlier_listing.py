"""Release 0.4.0, which infers lists and IDs from the runs, agrees with the table `workflows` after random changes."""

from __future__ import annotations

import random
import sys
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import httpx
import pytest

from tests.support.api import Api
from tests.support.platform import Platform
from tests.support.previous import THIS_RELEASE, unpack
from tests.support.processes import Process
from tests.support.simulated_workflows import Workflows, child, key_from
from tocsin.store.attempts.records import Ending
from tocsin.store.schema import migrate

pytestmark = pytest.mark.gate

NAMES, JOBS = ("order-1", "order-2", "order-3"), ("billing", "report")
CHILDREN = ({}, {"id": "ship"}, {"awaited": False, "onParentEnd": "abandon"})


def _listed(http: httpx.Client, **query: Any) -> dict[str, tuple[Any, ...]]:
    page = http.get("/workflows", params={"limit": 200, **query}).raise_for_status().json()
    assert page["nextCursor"] is None
    return {item["runId"]: (item["workflowId"], item["parentId"], item["status"]) for item in page["items"]}


def _change(world: Workflows, chance: random.Random) -> None:
    """Make one random change. A refused request changes nothing."""
    http = world.api.http
    live, failed = (
        sorted(_listed(http, status=status)) for status in ("scheduled,queued", "failed,cancelled")
    )
    action = chance.choice(
        (
            "start",
            "job",
            "delete",
            *["children", "children", "fail", "succeed"] * bool(live),
            *["repeat"] * 2 * bool(failed),
        )
    )
    if action == "start":
        http.post(
            "/workflows", json={"workflow": "shop.pay", "id": chance.choice(NAMES), "ifRunning": "terminate"}
        )
    elif action == "job":
        http.post(
            "/jobs", json={"name": (name := chance.choice(JOBS)), "task": {"workflow": {"name": "shop.pay"}}}
        )
        http.post(f"/jobs/name:{name}/runs")
    elif action == "delete" and chance.random() < 0.3:
        http.delete(f"/jobs/name:{chance.choice(NAMES + JOBS)}")
    elif action == "repeat":
        run = chance.choice(failed)
        paths = {
            f"/workflows/{run}/reset": {},
            f"/runs/{run}/retry": {},
            "/dead-letters/redrive": {"runIds": [run]},
        }
        path = chance.choice([*paths, f"/workflows/{run}/reset"])
        http.post(path, json=paths[path])
    elif action != "delete":
        _advance(world, chance, action, chance.choice(live))


def _advance(world: Workflows, chance: random.Random, action: str, run: str) -> None:
    key = key_from(run)
    world.api.http.post(f"/workflows/{run}/signal", json={"name": "wake"}).raise_for_status()
    if action == "fail":
        world.fail(key)
    elif action == "succeed":
        world.attempt(key, Ending.SUCCEEDED)
    elif world.read(key, "has_own") == (None,):
        has_history = world.read(key, "started_at IS NOT NULL OR past_attempts IS NOT NULL")[0]
        world.request(
            key, *(child(**fields) for fields in chance.sample(CHILDREN, 2)), first=5 if has_history else 1
        )


def _compare(old: httpx.Client, new: httpx.Client) -> None:
    live = _listed(old, status="scheduled,queued")
    for status in ("scheduled,queued", "failed", "cancelled", "succeeded"):
        assert _listed(new, status=status) == _listed(old, status=status), status
    assert new.get("/workflow-counts").json()["failed"] == old.get("/workflow-counts").json()["failed"]
    for run, (workflow_id, *_) in (_listed(new) | live).items():
        path = f"/workflows/{quote(workflow_id, safe='')}"
        if (selected := new.get(path).json()["runId"]) != run:
            # A child that was reset can start its own child again. In both releases the ID selects the newer one.
            assert workflow_id.count("/") > 1, workflow_id
            assert selected == old.get(path).json()["runId"]
            assert key_from(selected).scheduled_at > key_from(run).scheduled_at
        assert _listed(new, parent=run).keys() == _listed(old, parent=run).keys()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_lists_agree_before_and_after_the_upgrade(new_database: Callable[..., str], seed: int) -> None:
    previous, database, chance = unpack("00d21a86"), new_database(migrated=False), random.Random(seed)
    upgrade = Process(
        [sys.executable, "-m", "tocsin_cli", "db", "upgrade"],
        env={**previous, "TOCSIN_DATABASE_URL": database},
    )
    assert upgrade.wait() == 0, upgrade.text()
    with Platform(database, "redis://127.0.0.1:1", **previous) as platform:
        world = Workflows(Api(old := platform.client, platform.database, database))
        # The simulated worker has this release's statements, which need later columns.
        platform.database.execute(
            "ALTER TABLE runs ADD task_patches json, ADD deferred_ms int2, ADD sent_attempt int,"
            " ADD sent_token uuid, ADD begun_attempt int, ADD delivery jsonb;"
            " ALTER TABLE gate_queue ADD rank smallint"
        )
        for _ in range(40):
            _change(world, chance)
        platform.database.execute(
            "ALTER TABLE runs DROP task_patches, DROP deferred_ms, DROP sent_attempt,"
            " DROP sent_token, DROP begun_attempt, DROP delivery;"
            " ALTER TABLE gate_queue DROP rank"
        )
        migrate.upgrade(database)
        new = platform.api_with(**THIS_RELEASE)
        for _ in range(4):
            _compare(old, new)
            world.api = Api(chance.choice((old, new)), platform.database, database)
            for _ in range(12):
                _change(world, chance)
        _compare(old, new)
