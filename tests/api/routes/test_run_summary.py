"""The operations that the console needs, over HTTP and without a browser."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.teams import listed
from tests.support.api import Api, problem
from tests.support.run_rows import run_of


def groups(api: Api, **query: Any) -> list[tuple[Any, ...]]:
    answer = api.http.get("/runs/summary", params=query)
    assert answer.status_code == 200, answer.text
    return [(group["reason"], group["jobName"], group["count"]) for group in answer.json()["items"]]


@pytest.fixture
def runs(api: Api) -> Api:
    for name in ("one", "two"):
        api.job(name)
    for minutes in (1, 2, 3):
        run_of(api, "one", "failed", minutes, "timeout")
    run_of(api, "two", "failed", 4, "timeout")
    run_of(api, "two", "failed", 5, "http_status")
    run_of(api, "two", "succeeded", 6)
    run_of(api, "two", "queued", 7)
    return api


def test_runs_are_counted_by_the_requested_grouping(runs: Api) -> None:
    assert groups(runs, status="failed") == [("timeout", None, 4), ("http_status", None, 1)]
    assert groups(runs, status="failed", by="reason,job")[0] == ("timeout", "one", 3)
    assert groups(runs, by="job") == [(None, "two", 4), (None, "one", 3)]
    assert groups(runs, name="two", status="failed") == [("timeout", None, 1), ("http_status", None, 1)]
    assert groups(runs, status="queued,waiting") == [(None, None, 1)]


def test_failures_that_were_discarded_are_resolved(runs: Api) -> None:
    assert groups(runs, unresolved="true", by="reason") == [("timeout", None, 4), ("http_status", None, 1)]
    runs.http.post("/dead-letters/discard", json={"filter": {"reason": ["timeout"]}, "expect": 4})
    assert groups(runs, unresolved="true", by="reason") == [("http_status", None, 1)]
    problem(runs.http.get("/runs/summary?unresolved=true&status=succeeded"), 422, "validation", "?status")


def test_group_names_its_oldest_and_newest_run_and_an_error(runs: Api) -> None:
    (group, *_) = runs.http.get("/runs/summary?status=failed").json()["items"]
    assert (group["jobs"], group["jobNames"]) == (2, ["one", "two"])
    assert group["error"] == "timeout of one"
    newest = runs.http.get(f"/runs/{group['newestRunId']}").json()
    assert newest["nominalTime"] == group["newestTime"] > group["oldestTime"]


@pytest.mark.slow
def test_many_jobs_are_searched_by_time_with_the_same_result(
    runs: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    def search(**query: str) -> list[str]:
        run_ids: list[str] = []
        cursor = ""
        while True:
            page = runs.http.get(
                "/runs", params={"limit": "2", **query, **({"cursor": cursor} if cursor else {})}
            ).json()
            run_ids += [run["runId"] for run in page["items"]]
            cursor = page["nextCursor"]
            if not cursor:
                return run_ids

    queries: list[dict[str, str]] = [
        {},
        {"status": "failed"},
        {"status": "failed,queued"},
        {"reason": "timeout"},
    ]
    by_job = [search(**query) for query in queries]
    assert [len(run_ids) for run_ids in by_job] == [7, 5, 6, 4]
    monkeypatch.setattr("tocsin.store.runs.recent.FEW_JOBS", 0)
    assert [search(**query) for query in queries] == by_job
    monkeypatch.setattr("tocsin.store.runs.recent.FIRST_CHUNK", 1)
    monkeypatch.setattr("tocsin.store.runs.recent.MAX_CHUNK", 2)
    assert [search(**query) for query in queries] == by_job


def test_unsent_run_reports_its_wait_and_maintenance_as_the_cause(api: Api) -> None:
    job = api.job("nightly")["jobId"]
    run = api.http.post(f"/jobs/{job}/runs").json()["runId"]

    def cause() -> dict[str, Any]:
        answer = api.http.get(f"/runs/{run}/why").json()
        assert (answer["waiting"], len(answer["causes"])) == (True, 1)
        first_cause: dict[str, Any] = answer["causes"][0]
        return first_cause

    assert cause()["code"] == "queued"
    api.db.execute("UPDATE triggers SET fire_at = fire_at - interval '1 minute'")
    assert cause()["code"] == "not_fired"
    api.http.put("/maintenance", json={"on": True, "reason": "new disks"})
    assert (cause()["code"], "new disks" in cause()["detail"]) == ("maintenance", True)
    api.db.execute("UPDATE triggers SET fire_at = fire_at + interval '1 hour'")
    assert cause()["code"] == "scheduled_later"
    api.db.execute("UPDATE runs SET attempt = 1")
    assert (cause()["code"], cause()["until"] is not None) == ("backoff", True)


def test_skipped_run_names_the_run_that_was_in_its_way(api: Api) -> None:
    api.job("nightly")
    run_of(api, "nightly", "running", 10)
    api.db.execute("UPDATE runs SET started_at = scheduled_at")
    run_of(api, "nightly", "skipped", 5, "overlap")
    skipped, earlier = (run["runId"] for run in api.http.get("/runs").json()["items"])
    (cause,) = api.http.get(f"/runs/{skipped}/why").json()["causes"]
    assert (cause["code"], [run["runId"] for run in cause["blockedBy"]]) == ("skipped", [earlier])


def test_session_is_a_cookie_without_a_path(api: Api) -> None:
    answer = api.http.post("/session", json={"token": "tcn_x"})
    assert answer.json()["role"] == "admin"
    assert answer.headers["set-cookie"] == "tocsin_session=tcn_x; Max-Age=604800; HttpOnly; SameSite=Strict"
    answer = api.http.post("/session", json={"token": "tcn_x"}, headers={"x-forwarded-proto": "https"})
    assert answer.headers["set-cookie"].endswith("; Secure")
    assert "Max-Age=0" in api.http.delete("/session").headers["set-cookie"]
    problem(api.http.post("/session", json={"token": "a\r\nset-cookie: b"}), 422, "validation", "#/token")


@pytest.mark.slow
def test_console_can_be_off_and_be_framed(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    from starlette.testclient import TestClient

    from tocsin.config.settings import Settings
    from tocsin_api.app import create_app

    framed = Settings(database_url=api.url, console_frames="https://portal.example.com")
    policy = TestClient(create_app(framed)).get("/ui/").headers["content-security-policy"]
    assert "frame-ancestors https://portal.example.com" in policy
    assert (
        TestClient(create_app(Settings(database_url=api.url, console="off"))).get("/ui/").status_code == 404
    )


def test_coming_times_are_counted_by_the_hour_and_missed_ones_named(api: Api) -> None:
    api.job("often", schedule={"every": "10m"})
    api.job("daily", schedule={"cron": "30 4 * * *", "timeZone": "UTC"})
    api.job("paused", schedule={"every": "1m"}, paused=True)
    api.db.execute(
        "INSERT INTO gaps SELECT partition_id, job_id, '2030-01-01 00:30Z', '2030-01-01 01:30Z', 2, false, 1 FROM jobs"
        " WHERE name = 'daily'"
    )
    span = {"from": "2030-01-01T00:00:00Z", "to": "2030-01-02T00:00:00Z"}
    answer = api.http.get("/occurrences", params=span).json()
    assert [hour["scheduled"] for hour in answer["items"]] == [6, 6, 6, 6, 7, *[6] * 19]
    assert [hour["missed"] for hour in answer["items"]][:3] == [0, 2, 0]
    assert [(gap["jobName"], gap["count"]) for gap in answer["missed"]] == [("daily", 2)]
    assert answer["next"][0]["jobName"] == "often"
    assert answer["complete"]
    problem(
        api.http.get("/occurrences", params=span | {"to": "2031-01-01T00:00:00Z"}), 422, "validation", "?to"
    )


def test_runs_are_counted_by_day_in_a_time_zone(api: Api) -> None:
    api.job("nightly")
    run_of(api, "nightly", "succeeded", 1)
    api.db.execute("UPDATE runs SET scheduled_at = date_trunc('day', scheduled_at) + interval '30 minutes'")
    (day,) = api.http.get("/runs/summary?by=day,status").json()["items"]
    (before,) = api.http.get("/runs/summary?by=day&zone=America/New_York").json()["items"]
    assert (day["status"], day["day"] > before["day"]) == ("succeeded", True)
    problem(api.http.get("/runs/summary?by=day&zone=Mars"), 422, "validation", "?zone")


def test_list_of_jobs_has_their_last_runs(runs: Api) -> None:
    runs.job("three")
    last = {job["name"]: job["lastRun"] for job in runs.http.get("/jobs").json()["items"]}
    assert (last["one"]["status"], last["one"]["reason"], last["three"]) == ("failed", "timeout", None)
    assert last["one"]["runId"] == runs.http.get("/jobs/name:one/runs?limit=1").json()["items"][0]["runId"]


def test_runs_of_other_teams_are_not_counted(api: Api, other: Api) -> None:
    for team in (api, other):
        team.job()
    run_of(api, "nightly", "failed", 5, "timeout")  # one for each team
    run_of(api, "nightly", "queued", 4)
    queries = ("by=job", "by=job&unresolved=true", "by=job&status=queued")
    assert [listed(api, f"/runs/summary?{query}", "count") for query in queries] == [[2], [1], [1]]
