"""The list of teams, the metrics and each team's own pages have the same numbers."""

from __future__ import annotations

from tests.api.teams import OTHER_TEAM, other_team
from tests.support.api import Api
from tests.support.node_and_worker import MINUTE
from tests.support.simulated_workflows import Workflows, activity
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.cluster import state, teams


def test_each_team_has_its_failed_stuck_and_delayed_work(api: Api, settings: Settings) -> None:
    api.job("healthy")
    with other_team(api, settings) as other:
        world = Workflows(other)
        world.fail(world.start("failed"))
        for run in world.request(world.start("two-activities"), activity(), activity()):
            world.keep_failing(run)
        for name in ("old-code", "paused"):
            world.pass_on(world.start(name))
        other.http.post("/workflows/paused/pause").raise_for_status()
        for _ in range(3):
            world.due(5 * MINUTE)
        world.fire()
        api.db.execute("UPDATE runs SET created_at = created_at - interval '5 min' WHERE task_kind = 'http'")
        assert other.http.get("/waits").json()["count"] == 3
        waiting = other.http.get("/runs/waiting").json()["count"]
        assert waiting > 3, "it includes runs that are not overdue"
        assert other.http.get("/workflow-counts").json()["stuck"]["count"] == 2
    assert api.http.get("/teams").json() == {
        "items": [
            {
                "name": OTHER_TEAM,
                "needsAttention": True,
                "failed": 1,
                "stuck": 2,
                "delayed": 3,
                "waiting": waiting,
            },
            {"name": "default", "needsAttention": False, "failed": 0, "stuck": 0, "delayed": 0, "waiting": 0},
        ],
        "complete": True,
    }
    shard = state.read_shard(api.db, range(PARTITIONS), 1)
    assert (shard.failures, shard.stuck_workflows) == ({OTHER_TEAM: 1}, {OTHER_TEAM: 2})
    assert shard.teams == ["default", OTHER_TEAM]


def test_failures_of_too_many_jobs_are_a_lower_bound_except_in_the_metrics(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(teams, "MAX_COUNTED_JOBS", 2)
    world = Workflows(api)
    for name in ("first", "second", "third"):
        world.fail(world.start(name))
    page = api.http.get("/teams").json()
    assert (page["items"][0]["failed"], page["complete"]) == (2, False)
    assert state.read_shard(api.db, range(PARTITIONS), 1).failures == {"default": 3}
