"""Lateness of runs over HTTP."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from psycopg.types.json import Jsonb

from tests.support.api import Api
from tests.support.run_rows import late_run
from tocsin.store.runs import lateness, recent

SECOND, MINUTE, HOUR = timedelta(seconds=1), timedelta(minutes=1), timedelta(hours=1)


@pytest.fixture
def now(api: Api, monkeypatch: pytest.MonkeyPatch) -> datetime:
    """Stop the route's clock 30 seconds into a minute, and return the start of that minute."""
    minute: datetime = api.rows("SELECT date_trunc('minute', now())")[0][0]
    monkeypatch.setattr("tocsin_api.routes.lateness.database_now", lambda _: minute + 30 * SECOND)
    return minute


def get(api: Api, **query: str) -> dict[str, Any]:
    """Return the response; `items` has the waiting runs and the lateness of each minute with any, by its age."""
    response = api.http.get("/runs/lateness", params=query)
    assert response.status_code == 200, response.text
    page = response.json()
    levels = [(minute["waiting"], minute["latenessSec"]) for minute in reversed(page["items"])]
    return {**page, "items": {age: level for age, level in enumerate(levels) if any(level)}}


@pytest.mark.parametrize("few_jobs", [0, 10], ids=["large team", "small team"])
def test_minutes_show_late_runs_of_the_team_and_owner(
    api: Api, other: Api, now: datetime, monkeypatch: pytest.MonkeyPatch, few_jobs: int
) -> None:
    monkeypatch.setattr(recent, "FEW_JOBS", few_jobs)
    api.job("sync", owner="data")
    api.job("mail")
    other.job("theirs", owner="data")
    for name in ("sync", "mail", "theirs"):
        late_run(api.db, name, now - 40 * MINUTE, 90 * SECOND)
        late_run(api.db, name, now - MINUTE, None)
    late_run(api.db, "mail", now - 30 * MINUTE, 9 * SECOND)
    late_run(api.db, "mail", now - 20 * MINUTE, 15 * SECOND, status="failed")
    late_run(
        api.db, "mail", now - 20 * MINUTE + 20 * SECOND, 12 * SECOND, status="cancelled", started_at=None
    )
    running = {"status": "running", "lease_token": uuid4(), "finished_at": None}
    late_run(api.db, "mail", now - 10 * MINUTE, 20 * SECOND, **running)
    late_run(api.db, "mail", now - 5 * MINUTE, 25 * SECOND, status="scheduled", finished_at=None)
    late_run(api.db, "mail", now - 5 * HOUR, 2 * HOUR + 90 * SECOND)
    late_run(api.db, "mail", now + 25 * SECOND, None)

    page = get(api)
    assert page["items"] == {
        179: (1, 7290), 40: (2, 59), 39: (2, 90), 20: (1, 15), 10: (1, 20), 5: (1, 25), 1: (2, 59), 0: (2, 90),
    }  # fmt: skip
    assert (page["waiting"], page["latenessSec"], page["complete"]) == (2, 90, True)
    assert get(api, owner="data")["items"] == {40: (1, 59), 39: (1, 90), 1: (1, 59), 0: (1, 90)}


def test_runs_that_are_late_on_purpose_are_omitted(api: Api, now: datetime) -> None:
    api.job("sync")
    until = (now - 2 * MINUTE).isoformat()
    ended = [
        {"origin": "backfill"},
        {"account": Jsonb([{"wait": "unknown", "paused": True, "until": until}])},
        {"account": Jsonb([{"wait": "jitter", "until": until}])},
        {"account": Jsonb([{"wait": "upstream", "until": until}])},
        {"status": "cancelled", "started_at": None, "fired_at": None},
    ]
    for number, columns in enumerate(ended):
        late_run(api.db, "sync", now - 10 * MINUTE + number * SECOND, 8 * MINUTE, **columns)
    live = [
        {"origin": "backfill"},
        {"status": "scheduled", "reason": "job_paused"},
        {"status": "waiting", "reason": "upstream", "limited": True},
        {"started_at": now - 20 * MINUTE + 4 * SECOND},  # a retry
    ]
    for number, columns in enumerate(live):
        late_run(api.db, "sync", now - 20 * MINUTE + number * SECOND, None, **columns)
    assert get(api)["items"] == {}

    late_run(api.db, "sync", now - HOUR, MINUTE)
    api.db.execute("UPDATE jobs SET created_at = %s", (now - HOUR + MINUTE,))
    assert get(api)["items"] == {}, "the job did not exist at the scheduled time"


def test_too_many_runs_are_sampled_but_waiting_ones_are_counted(
    api: Api, now: datetime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lateness, "MAX_RUNS", 3)
    api.job("sync")
    for number in range(3):
        late_run(api.db, "sync", now + number * SECOND, None)
        for age in (40, 20):
            late_run(api.db, "sync", now - age * MINUTE + number * SECOND, 30 * SECOND)
    page = get(api)
    assert (page["items"], page["complete"]) == ({40: (1, 30), 20: (1, 30), 0: (3, 30)}, False)

    api.db.execute("DELETE FROM runs WHERE status = 'succeeded'")
    assert get(api)["complete"]
    late_run(api.db, "sync", now - MINUTE, None)
    assert not get(api)["complete"]
