"""Team of a run on its way to a worker."""

from __future__ import annotations

from tests.api.teams import OTHER_TEAM, other_team
from tests.support.api import Api
from tests.support.node_and_worker import World
from tocsin.config.settings import Settings
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache


def test_queued_and_claimed_runs_have_the_team_of_their_job(api: Api, settings: Settings) -> None:
    """Lanes, secrets and the operator's policy depend on this field, which has a default."""
    with other_team(api, settings) as other:
        world = World(other)
        job_id, _ = world.due()
    assert [run.namespace for run in fire(api.db, PlanCache(), world.owned, limit=10).runs] == [OTHER_TEAM]
    assert [claimed.namespace for claimed in world.finish_all(job_id)] == [OTHER_TEAM]
