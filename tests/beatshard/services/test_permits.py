"""Workflows, children and activities get their permits in the order of their requests."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import pytest

from beatshard.services.permits import BUSY_INTERVAL, MAX_WAITING_RUNS, PermitGranter
from tests.platform.store.calls import as_api
from tests.support.api import Api
from tests.support.notified_team import FakeLoop
from tests.support.simulated_workflows import OF_RUN, Workflows, activity, child
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.store.concurrency import queue
from tocsin.store.runs import wait_causes
from tocsin.store.runs.manual import key_of


def _grant(world: Workflows, settings: Settings) -> set[RunKey]:
    """Run one round of the service; return the runs that have had a permit."""
    loop: Any = FakeLoop(settings.shards.shards[0], world.owned)
    with closing(PermitGranter([loop], settings)) as granter:
        granter.run_round()
    return {key_of(*row) for row in world.api.rows("SELECT job_id, scheduled_at FROM permits")}


def _ahead(world: Workflows, keys: list[RunKey]) -> list[int | None]:
    return [as_api(world.api.url, wait_causes.runs_ahead, key) for key in keys]


@pytest.mark.slow
@pytest.mark.parametrize("permits", [1, 2])
@pytest.mark.parametrize("definition", [child, activity])
def test_runs_of_an_old_workflow_wait_behind_earlier_starts(
    api: Api, settings: Settings, definition: Any, permits: int
) -> None:
    world, limit = Workflows(api), {"key": "db", "max": permits}
    parent = world.start("parent")
    earlier = world.start("earlier", concurrency=limit)
    requested = world.request(parent, *[definition(gate="db", concurrency=limit)] * 2)
    order = [earlier, *requested, world.start("later", concurrency=limit)]
    assert _ahead(world, order) == [0, 1, 2, 3]
    assert _grant(world, settings) == set(order[:permits])


@pytest.mark.slow
def test_one_round_fills_a_large_limit(api: Api, settings: Settings) -> None:
    world, permits = Workflows(api), MAX_WAITING_RUNS + 30
    definition = activity(gate="db", concurrency={"key": "db", "max": permits})
    requested = world.request(world.start("parent"), *[definition] * (permits + 5))
    assert _grant(world, settings) == set(requested[:permits])


@pytest.mark.slow
def test_next_round_begins_immediately_after_a_full_one(api: Api, settings: Settings) -> None:
    world = Workflows(api)
    definition = activity(gate="db", concurrency={"key": "db", "perMinute": 1000})
    world.request(world.start("parent"), *[definition] * (MAX_WAITING_RUNS + 5))
    with closing(PermitGranter([FakeLoop(settings.shards.shards[0], world.owned)], settings)) as granter:
        assert [granter.run_round(), granter.run_round()] == [0, BUSY_INTERVAL]


def test_redriven_workflow_waits_behind_earlier_starts(api: Api, settings: Settings) -> None:
    world, limit = Workflows(api), {"key": "db", "max": 1}
    failed = world.start("failed", concurrency=limit)
    _grant(world, settings)
    world.fail(failed)
    earlier = world.start("earlier", concurrency=limit)
    api.http.post("/dead-letters/redrive", json={"runIds": [str(failed)]}).raise_for_status()
    world.fire()
    assert _ahead(world, [earlier, failed]) == [0, 1]


def test_age_of_a_queue_counts_from_the_request_or_the_end_of_the_delay(api: Api) -> None:
    world, limit = Workflows(api), {"key": "delayed", "max": 1}
    parent, delayed = world.start("parent"), world.start("delayed", concurrency=limit, delaySec=3600)
    ((before,),) = api.rows("SELECT clock_timestamp()")
    api.db.execute(
        f"UPDATE triggers SET fire_at = now() WHERE {OF_RUN}", (delayed.job_id, delayed.scheduled_at)
    )
    world.request(parent, child(gate="children", concurrency=limit))
    api.db.execute("UPDATE gate_queue SET scheduled_at = scheduled_at - interval '1 day'")
    ages = {group.key: group.age for group in queue.waiting_runs(api.db)}
    ((elapsed,),) = api.rows("SELECT clock_timestamp() - %s", before)
    assert ages.keys() == {"children", "delayed"}
    assert all(0 < age <= elapsed.total_seconds() for age in ages.values())
