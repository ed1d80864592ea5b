"""Concurrency limits and quotas of two teams with the same keys."""

from __future__ import annotations

from uuid import uuid4

import pytest

from tests.api.teams import OTHER_TEAM, other_team, start_run, start_workflow
from tests.support.api import Api
from tests.support.builder import Bench
from tests.support.node_and_worker import MINUTE, World
from tocsin.config.settings import Settings
from tocsin.ids import RunKey, parse_run_id
from tocsin.model.policy import WaitingRun
from tocsin.store.concurrency import permits, queue
from tocsin.store.shards import connect


def waiting_run(limit_key: str) -> WaitingRun:
    key = RunKey(uuid4(), 0)
    return WaitingRun(key=key, limit_key=limit_key, most=1, per_minute=None, requested_at=key.scheduled_at)


def test_permits_of_another_team_are_not_counted_or_locked(bench: Bench, database_url: str) -> None:
    theirs, own = waiting_run(f"{OTHER_TEAM}/db"), waiting_run("default/db")
    assert permits.grant_next(bench.conn, OTHER_TEAM, [], [theirs], 1) == [theirs.key]
    bench.conn.execute("SET lock_timeout = 1")  # only a lock that is held can exceed it
    with connect(database_url) as conn, conn.transaction():
        permits.grant_next(conn, OTHER_TEAM, [], [], 1)
        assert permits.grant_next(bench.conn, "default", [], [own], 1) == [own.key]
    assert [permit.key for permit in permits.held(bench.conn, "default")] == [own.key]


@pytest.mark.slow
def test_every_kind_of_start_waits_for_the_limit_of_its_team(api: Api, settings: Settings) -> None:
    with other_team(api, settings) as other:
        world = World(other)
        world.due(concurrency={"key": "scheduled", "perMinute": 5})
        other.job("manual", concurrency={"key": "manual", "perMinute": 5})
        start_run(other, "manual")
        start_workflow(other, "shared", concurrency={"key": "shared-commit", "max": 1})
        start_workflow(other, "single", concurrency={"key": "transaction", "max": 1}, signal={"name": "go"})
        last = (world.now() - MINUTE).isoformat()
        job_id = world.job(
            schedule={"every": "1h", "anchor": last}, concurrency={"key": "backfill", "perMinute": 5}
        )
        assert (
            other.http.post(f"/jobs/{job_id}/backfills", json={"from": last, "to": last}).status_code == 201
        )
        world.step()
    keys = ("scheduled", "manual", "shared-commit", "transaction", "backfill")
    assert set(queue.limit_keys(api.db)) == {f"{OTHER_TEAM}/{key}" for key in keys}


@pytest.mark.slow
def test_quota_holds_only_the_runs_of_its_team(api: Api, settings: Settings) -> None:
    with other_team(api, settings) as other:
        for team in (api, other):
            world = World(team)
            world.due()
            team.job("manual")
            start_run(team, "manual")
            activity = parse_run_id(start_run(team, "manual"))
            assert activity is not None
            api.db.execute("UPDATE runs SET own = '{}' WHERE scheduled_at = %s", (activity.scheduled_at,))
        world.fire(OTHER_TEAM)
    assert (
        api.rows("SELECT namespace, gate_queue.gate FROM gate_queue JOIN jobs USING (job_id)")
        == [(OTHER_TEAM, f"{OTHER_TEAM}/")] * 3
    )
