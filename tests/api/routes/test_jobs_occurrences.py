"""Outcomes of scheduled times."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.support.api import Api
from tocsin.clock import now
from tocsin_api.routes.findings import Examiner


def test_past_outcomes_gaps_and_predictions_are_listed_in_one_order(api: Api) -> None:
    base = now().replace(minute=0, second=0, microsecond=0) - timedelta(hours=6)
    schedule = {"every": "1h", "anchor": base.isoformat(), "start": (base + timedelta(hours=5)).isoformat()}
    job = api.job(schedule=schedule)
    api.rows(
        "INSERT INTO gaps SELECT partition_id, job_id, %s, %s, 3, false, 1 FROM jobs RETURNING 1",
        base, base + timedelta(hours=2),
    )  # fmt: skip
    api.http.post("/jobs/name:nightly/runs", json={"nominalTime": (base + timedelta(hours=3)).isoformat()})
    params = {"from": base.isoformat(), "to": (base + timedelta(hours=8)).isoformat()}
    page = api.http.get("/jobs/name:nightly/occurrences", params=params).json()
    assert page["truncated"] is False
    seen = [(item["outcome"], _hours(item["nominalTime"], base)) for item in page["items"]]
    assert seen == [
        ("gap", 0), ("run", 3), ("pending", 5), ("pending", 6), ("predicted", 7), ("predicted", 8),
    ]  # fmt: skip
    assert (page["items"][0]["count"], _hours(page["items"][0]["lastTime"], base)) == (3, 2)
    assert page["items"][1]["status"] == "scheduled"
    cut = api.http.get("/jobs/name:nightly/occurrences", params={**params, "limit": "2"}).json()
    assert (len(cut["items"]), cut["truncated"]) == (2, True)
    api.http.delete(f"/jobs/{job['jobId']}")
    left = api.http.get(f"/jobs/{job['jobId']}/occurrences", params=params).json()["items"]
    assert [item["outcome"] for item in left] == ["gap", "run", "gap"]


def _hours(text: str, base: datetime) -> int:
    return (datetime.fromisoformat(text) - base) // timedelta(hours=1)


@pytest.mark.slow
def test_front_page_names_the_next_run(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Examiner, "latest", lambda *_: ([], None))  # without nodes, there are findings
    assert "This team has no job" in api.http.get("/ui/").text
    api.job("hourly-report", schedule={"every": "1h"})
    page = api.http.get("/ui/").text
    assert "hourly-report" in page
    assert "This team has no job" not in page
