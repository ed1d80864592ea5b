"""Services of a node that serves two teams."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from beatshard.services.notifications import Notifier
from beatshard.services.permits import PermitGranter
from tests.api.teams import TEAMS, other_team, start_workflow
from tests.support.api import Api
from tests.support.node_and_worker import World
from tests.support.notified_team import FakeLoop
from tocsin.config.settings import Settings
from tocsin.store.concurrency.permits import home_of


def test_each_team_gets_permits_for_its_own_limit(api: Api, settings: Settings) -> None:
    with other_team(api, settings) as other:
        for team in (api, other):
            for workflow_id in ("first", "second"):
                start_workflow(team, workflow_id, concurrency={"key": "db", "max": 1})
    loop: Any = FakeLoop(settings.shards.shards[0], World(api).owned)
    with closing(PermitGranter([loop], settings)) as granter:
        for _ in range(2):  # the second round must count the permits of the first
            granter.run_round()
    holders = api.rows("SELECT namespace, name FROM permits JOIN jobs USING (job_id) ORDER BY 1")
    assert holders == [(team, "first") for team in TEAMS]


def test_notices_of_both_teams_end_in_one_round(api: Api, settings: Settings) -> None:
    for team in TEAMS:
        key = (home_of(team), team)
        api.db.execute(
            "INSERT INTO notices VALUES (%s, %s, 'alerts', 'timeout', 'key', 1, true, true, false, now(), now())",
            key,
        )
        api.db.execute(  # a job that has been deleted
            "INSERT INTO notice_jobs VALUES (%s, %s, 'alerts', 'timeout', gen_random_uuid(), 'job', now(), now(), now())",
            key,
        )
    loop: Any = FakeLoop(settings.shards.shards[0], World(api).owned)
    with closing(Notifier([loop], settings)) as notifier:
        notifier.run_round()
    assert api.rows("SELECT namespace FROM notices WHERE ended_at IS NOT NULL ORDER BY 1") == [
        (team,) for team in TEAMS
    ]
