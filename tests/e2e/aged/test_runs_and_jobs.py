"""Lists of runs, jobs and failures, and their pages in the console, when the runs are spread over 400 days."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from beatshard.celery_beat import django_state
from tests.support.api import Api
from tocsin.ids import parse_job_id, parse_run_id
from tocsin.store.runs import backlog, reading
from tocsin.store.shards.day_ranges import MAX_DAYS

pytestmark = pytest.mark.slow

AGES = range(1, 400, 3)  # days
LONG_AGO = "2000-01-01T00:00:00Z"
_RUNS = """
WITH new AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, reason, error,
                      attempt, fired_at, finished_at)
    SELECT partition_id, job_id, now() - make_interval(days => age), %(status)s, %(origin)s, 1, tier, task_kind,
           %(reason)s, 'age ' || age, 2, now(),
           CASE WHEN %(status)s IN ('succeeded', 'failed') THEN now() - make_interval(mins => age %% 7, secs => age) END
    FROM jobs, unnest(%(ages)s::int[]) AS age WHERE name = %(name)s RETURNING *
), first_attempts AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, reason, error)
    SELECT partition_id, job_id, scheduled_at, 1, 'timeout', error FROM new
)
INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM new WHERE status = 'failed'
"""


def add_runs(api: Api, name: str, status: str, ages: Any = AGES, origin: str = "schedule") -> None:
    reason = "timeout" if status == "failed" else None
    arguments = {"name": name, "status": status, "reason": reason, "origin": origin, "ages": list(ages)}
    api.db.execute(_RUNS, arguments)


def get(api: Api, path: str, **query: Any) -> Any:
    response = api.http.get(path, params=query)
    assert response.status_code == 200, response.text
    return response.json()


def all_items(api: Api, path: str, **query: Any) -> list[Any]:
    page = get(api, path, limit=60, **query)
    items = page["items"]
    while page["nextCursor"]:
        page = get(api, path, limit=60, cursor=page["nextCursor"], **query)
        items += page["items"]
    return items


def ages_of(runs: list[Any]) -> list[int]:
    return [int(run["attempts"][0]["error"].removeprefix("age ")) for run in runs]


@pytest.fixture
def jobs(api: Api) -> dict[str, str]:
    """Create jobs with runs on many days, with a single old run, and without any; return their IDs."""
    job_ids = {name: api.job(name)["jobId"] for name in ("good", "bad", "stuck", "yearly", "repaired", "new")}
    add_runs(api, "good", "succeeded")
    add_runs(api, "bad", "failed")
    add_runs(api, "stuck", "queued")
    add_runs(api, "yearly", "succeeded", [400])
    add_runs(api, "repaired", "failed", [390])
    add_runs(api, "repaired", "succeeded", [200])
    return job_ids


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("few_jobs", [2000, 0])
def test_lists_of_runs_span_all_days(
    api: Api, jobs: dict[str, str], monkeypatch: pytest.MonkeyPatch, few_jobs: int
) -> None:
    monkeypatch.setattr("tocsin.store.runs.recent.FEW_JOBS", few_jobs)
    assert ages_of(all_items(api, f"/jobs/{jobs['good']}/runs")) == [*AGES]
    assert ages_of(all_items(api, f"/jobs/{jobs['stuck']}/runs", status="queued")) == [*AGES]
    succeeded = all_items(api, "/runs", status="succeeded", **{"from": LONG_AGO})
    assert ages_of(succeeded) == sorted([*AGES, 200, 400])
    assert ages_of(all_items(api, "/runs", inProgress="false")) == [*AGES]
    assert ages_of(all_items(api, "/runs", unresolved="true")) == sorted([*AGES, 390])

    def counts(**query: Any) -> dict[str, int]:
        groups = get(api, "/runs/summary", by="job", **query)["items"]
        return {group["jobName"]: group["count"] for group in groups}

    assert counts(unresolved="true") == {"bad": len(AGES), "repaired": 1}
    assert counts(status="queued") == {"stuck": len(AGES)}
    by_day = get(api, "/runs/summary", by="day", status="failed", **{"from": LONG_AGO})["items"]
    assert {group["error"] for group in by_day} == {f"age {age}" for age in (*AGES, 390)}
    assert [run["jobName"] for run in all_items(api, "/runs/waiting")] == ["stuck"] * len(AGES)
    assert get(api, "/waits")["count"] == len(AGES)
    api.db.execute("UPDATE jobs SET created_at = %s", (LONG_AGO,))
    assert get(api, "/runs/lateness")["waiting"] == len(AGES)
    assert api.rows(backlog.ACTIVE) == [(len(AGES),)]
    assert [queued.runs for queued in backlog.queued(api.db).values()] == [len(AGES)]


@pytest.mark.gate
@pytest.mark.long
def test_jobs_have_their_last_runs_of_any_age(api: Api, jobs: dict[str, str], settings: Any) -> None:
    last_runs = {job["name"]: job["lastRun"] for job in get(api, "/jobs")["items"]}
    assert last_runs.pop("new") is None
    ages = {name: ages_of([get(api, f"/runs/{run['runId']}")]) for name, run in last_runs.items()}
    assert ages == {"good": [1], "bad": [1], "stuck": [1], "yearly": [400], "repaired": [200]}
    recent = {job["name"]: len(job["recentRuns"]) for job in get(api, "/jobs/search")["items"]}
    assert recent == {"good": 20, "bad": 20, "stuck": 20, "yearly": 1, "repaired": 2, "new": 0}
    assert [job["name"] for job in get(api, "/jobs/search", state="failing")["items"]] == ["bad"]

    newest = parse_run_id(last_runs["good"]["runId"])
    since = [(newest.job_id, newest.scheduled_at - timedelta(days=299))]
    assert django_state.runs_since(settings.shards, since) == {newest.job_id: (newest.scheduled_at, 100)}


@pytest.mark.gate
@pytest.mark.long
def test_shared_read_leaves_runs_of_further_days_to_single_reads(api: Api, jobs: dict[str, str]) -> None:
    keys = [parse_run_id(run["runId"]) for run in all_items(api, f"/jobs/{jobs['bad']}/runs")]

    async def read() -> list[Any]:
        async with await psycopg.AsyncConnection.connect(
            api.db.info.dsn, password=api.db.info.password, options="-c plan_cache_mode=force_generic_plan"
        ) as conn:
            return await reading.get_all(conn, keys[::-1])

    runs = asyncio.run(read())[::-1]
    assert [run and run.key for run in runs] == keys[:MAX_DAYS] + [None] * (len(keys) - MAX_DAYS)
    assert all(run.is_unresolved for run in runs[:MAX_DAYS])


@pytest.mark.long
def test_failures_of_many_days_are_listed_and_discarded(api: Api, jobs: dict[str, str]) -> None:
    failures = all_items(api, "/dead-letters")
    in_order = sorted([*AGES, 390], key=lambda age: age % 7 * 60 + age)
    assert len(failures) == get(api, "/dead-letters")["count"] == len(in_order)
    assert [failure["error"] for failure in failures[:5]] == [f"age {age}" for age in in_order[:5]]
    times = [failure["failedAt"] for failure in failures]
    assert times == sorted(times, reverse=True)
    body = {"filter": {"job": "name:bad"}, "expect": len(AGES)}
    assert api.http.post("/dead-letters/discard", json=body).json() == {"count": len(AGES)}
    assert [failure["jobName"] for failure in all_items(api, "/dead-letters")] == ["repaired"]


def test_long_gap_counts_the_times_that_were_run_later(api: Api) -> None:
    job_id = parse_job_id(api.job()["jobId"])
    api.db.execute(
        "INSERT INTO gaps SELECT partition_id, job_id, now() - interval '400 days', now() - interval '1 hour', 400,"
        " false, 1 FROM jobs WHERE job_id = %s",
        (job_id,),
    )
    add_runs(api, "nightly", "succeeded", origin="backfill")
    ((start,),) = api.rows("SELECT now() - interval '12 hours'")
    (gap,) = get(api, "/occurrences", **{"from": start.isoformat()})["missed"]
    assert gap["count"] == 400 - len(AGES)


@pytest.mark.long
def test_console_shows_old_runs(api: Api, jobs: dict[str, str]) -> None:
    (run,) = get(api, f"/jobs/{jobs['yearly']}/runs")["items"]
    (queued,) = get(api, f"/jobs/{jobs['stuck']}/runs", limit=1)["items"]
    pages = {
        "/ui/": "bad",
        "/ui/runs": "Runs",
        "/ui/jobs": "yearly",
        "/ui/calendar": "Calendar",
        f"/ui/jobs/{jobs['yearly']}": run["runId"],
        f"/ui/runs/{run['runId']}": "age 400",
        f"/ui/runs/{queued['runId']}": "stuck",
    }
    for path, text in pages.items():
        response = api.http.get(path)
        assert (path, response.status_code) == (path, 200)
        assert text in response.text, path
