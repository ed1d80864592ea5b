"""Overdue runs over HTTP."""

from __future__ import annotations

from tests.support.api import Api
from tests.support.node_and_worker import MINUTE, World
from tests.support.run_rows import run_of


def test_overdue_jobs_and_runs_of_other_teams_are_not_listed(api: Api, other: Api) -> None:
    job_id, _ = World(other).due(5 * MINUTE)
    other.job("queued")
    run_of(other, "queued", "queued", 5)
    api.db.execute("UPDATE triggers SET fire_at = scheduled_at")
    api.db.execute("UPDATE runs SET fired_at = scheduled_at, created_at = scheduled_at")
    own, theirs = (team.http.get("/waits").json() for team in (api, other))
    assert (theirs["count"], theirs["unfired"]["jobId"]) == (1, job_id)
    assert (own["count"], own["unfired"]) == (0, None)
