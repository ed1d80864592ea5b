"""Scheduled times of all jobs of a team over HTTP."""

from __future__ import annotations

from datetime import timedelta
from urllib.parse import urlencode

import pytest
from sqlalchemy import text

from tests.api.teams import listed
from tests.support.api import Api
from tests.support.run_rows import run_of
from tocsin.clock import now
from tocsin.store.scheduled_times import calendar


def test_calendar_ignores_the_jobs_of_other_teams(
    api: Api, other: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calendar, "FEW_JOBS", 0)  # every team is large enough for the caches
    monkeypatch.setattr(calendar, "KEPT_SECONDS", 3600)
    schedule = {"at": (now() + timedelta(hours=3)).isoformat()}
    job_ids = [
        {team.job(f"job-{n}", schedule=schedule)["jobId"] for n in range(count)}
        for team, count in ((api, 1), (other, 2))
    ]
    run_of(other, "job-1", "succeeded", 5)
    span = urlencode({"from": (now() - timedelta(hours=1)).isoformat(), "runs": "true"})
    for team, own_ids, runs in zip((api, other), job_ids, (0, 1), strict=True):
        assert set(listed(team, "/occurrences", "jobId", "next")) == own_ids
        assert set(listed(team, "/occurrences/jobs", "jobId")) == own_ids
        assert sum(listed(team, "/occurrences", "scheduled")) == len(own_ids)
        hours = listed(team, f"/occurrences?{span}", "runs")
        assert sum(filter(None, hours)) == runs
    # The search by job takes over when a team has none of the first triggers.
    monkeypatch.setattr(calendar, "_NEXT_BY_TIME", text("SELECT WHERE false"))
    assert [set(listed(team, "/occurrences", "jobId", "next")) for team in (api, other)] == job_ids
