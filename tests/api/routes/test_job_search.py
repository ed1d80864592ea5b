"""GET /jobs/search, GET /jobs/{job}/dependencies, and manual runs with another task."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any

import pytest
from starlette.testclient import TestClient

from tests.support.api import TASK, Api, problem
from tests.support.run_rows import run_of
from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.store.jobs import search
from tocsin.store.shards import engine_for
from tocsin_api.app import create_app
from tocsin_api.routes import job_dependencies
from tocsin_api.routes.job_search import MAX_TERMS, parse_search


def result(http: TestClient, **parameters: Any) -> dict[str, Any]:
    return http.get("/jobs/search", params=parameters).raise_for_status().json()


def names(http: TestClient, **parameters: Any) -> list[str]:
    """Return the names on all pages."""
    page = result(http, limit=2, **parameters)
    later = names(http, **{**parameters, "cursor": page["nextCursor"]}) if page["nextCursor"] else []
    return [job["name"] for job in page["items"]] + later


@pytest.mark.parametrize("is_large", [False, True], ids=["small team", "large team"])
def test_all_terms_must_match(api: Api, monkeypatch, is_large: bool) -> None:
    monkeypatch.setattr(search, "MAX_SCANNED_JOBS", 1 if is_large else 100)
    api.job("Close_day", owner="Data team", labels={"env": "prod"}, description="Books invoices")
    api.job("close-month", owner="billing", labels={"env": ""})
    api.job("mail", task="mail.send")
    api.job("close-theirs")
    api.db.execute("UPDATE jobs SET namespace = 'other' WHERE name = 'close-theirs'")
    api.http.post("/workflows", json={"workflow": "shop.order", "id": "close-7"}).raise_for_status()
    matches = {
        "CLOSE": ["close-month", "Close_day"],
        "day close": ["Close_day"],
        "close_": ["Close_day"],
        "%": [],
        "cl*month": ["close-month"],
        'owner:"Data team" owner:billing': ["close-month", "Close_day"],
        "owner:billing day": [],
        "label:env": ["close-month", "Close_day"],
        "label:env=": ["close-month"],
        "Label:env=prod": ["Close_day"],
        "kind:Celery": ["mail"],
        "invoices": [] if is_large else ["Close_day"],
        "owner:BILLING": [] if is_large else ["close-month"],
    }
    assert {text: names(api.http, q=text) for text in matches} == matches
    assert result(api.http, q="close")["namesOnly"] is is_large


@pytest.mark.slow
def test_jobs_are_sorted_and_paged_across_shards(sharded: str, shard_urls: list[str]) -> None:
    with TestClient(create_app(Settings(database_url=sharded))) as http:
        for number in range(6):
            job = {
                "name": f"job-{number}",
                "owner": f"owner-{number % 2}",
                "schedule": f"at {2099 - number}-01-01T00:00Z",
            }
            after = {"after": "job-0"} if number else {}
            http.post("/jobs", json={**job, "task": TASK, **after}).raise_for_status()
        orders = {
            order: "".join(name[-1] for name in names(http, sort=order))
            for order in ("name", "owner", "next")
        }
        assert orders == {"name": "012345", "owner": "024135", "next": "543210"}
        assert names(http, sort="newest") == [job["name"] for job in http.get("/jobs").json()["items"]]
        assert len(http.get("/jobs/name:job-0/dependencies").json()["downstream"]) == 5
        for name in ("job-1", "job-3"):  # a job before the cursor, then the job of the cursor
            cursor = result(http, limit=3)["nextCursor"]
            http.delete(f"/jobs/name:{name}").raise_for_status()
            assert names(http, cursor=cursor)[0] == f"job-{3 if name == 'job-1' else 4}"
    for url in shard_urls:
        engine_for(url).dispose()


def test_failing_jobs_have_an_unresolved_failure_and_no_later_success(api: Api, monkeypatch) -> None:
    histories = {
        "dismissed": ["failed"],
        "broken": ["succeeded", "failed"],
        "recovered": ["failed", "succeeded"],
        "running": ["failed", "skipped", "running"],
        "unused": [],
    }
    for name, statuses in histories.items():
        api.job(name, paused=name == "unused")
        for number, status in enumerate(statuses):
            run_of(api, name, status, 5 - number)
    api.db.execute("DELETE FROM dead_runs d USING jobs j WHERE j.job_id = d.job_id AND name = 'dismissed'")
    page = result(api.http, state="failing")
    assert {job["name"]: [run["status"] for run in job["recentRuns"]] for job in page["items"]} == {
        name: histories[name][::-1] for name in ("broken", "running")
    }
    counts = {state: total["count"] for state, total in page["counts"].items()}
    assert counts == {"all": 5, "active": 4, "paused": 1, "failing": 2}

    monkeypatch.setattr(search, "MAX_MATCHES", 4)
    assert names(api.http, state="failing") == ["broken", "running"]
    assert names(api.http, state="paused") == ["unused"]
    assert sorted(names(api.http)) == sorted(histories)
    page = result(api.http)
    assert (page["sort"], page["complete"], page["counts"]) == (
        "newest",
        True,
        {"all": {"count": 4, "atLeast": True}},
    )
    monkeypatch.setattr(search, "MAX_FAILURES", 2)
    assert result(api.http, state="failing")["complete"] is False


@pytest.mark.slow
def test_search_without_an_index_reports_that_it_omits_older_jobs(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(search, "MAX_SCANNED_JOBS", 1)
    monkeypatch.setattr(search, "MAX_UNINDEXED_JOBS", 2)
    for number in range(3):
        api.job(f"Mail-{number}", labels={"env": "prod"})
    for text, count in (("label:env", 2), ("ma", 2), ("mai label:env", 3), ("ma owner:default", 3)):
        page = result(api.http, q=text)
        assert (len(page["items"]), page["newestOnly"], page["complete"]) == (count, count < 3, count == 3), (
            text
        )
    assert "Only the newest jobs were searched" in api.http.get("/ui/search?q=ma").text


@pytest.mark.slow
def test_only_a_search_for_a_part_of_a_name_ignores_case(api: Api) -> None:
    api.http.post(f"/jobs/{api.job('Shop-a')['jobId']}/runs").raise_for_status()
    for path in ("/jobs", "/runs"):
        counts = [
            len(api.http.get(path, params={"name": name}).json()["items"])
            for name in ("*sHOP*", "*sH*", "shop-*", "Shop-*")
        ]
        assert counts == [1, 1, 0, 1]


def test_any_text_is_parsed_or_refused() -> None:
    generator = random.Random(1)
    for _ in range(2000):
        with suppress(InvalidError):
            terms = parse_search(
                "".join(generator.choices(['"', " ", "=", "a", "owner:", "label:", "kind:", "K"], k=12))
            )
            assert all(terms.words + terms.owners)
    with pytest.raises(InvalidError):
        parse_search("word " * (MAX_TERMS + 1))


def test_dependencies_name_missing_jobs_and_omit_deleted_ones(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(job_dependencies, "MAX_DOWNSTREAM_JOBS", 1)
    api.job("extract")
    run_of(api, "extract", "failed", 1)
    for name, after in (("load", ["extract", "absent"]), ("mail", ["load"]), ("report", ["load"])):
        api.job(name, schedule="0 3 * * *", after=after)
    graph = api.http.get("/jobs/name:load/dependencies").json()
    extract, absent = graph["upstream"]
    assert (extract["lastRun"]["status"], absent["name"], absent["jobId"]) == ("failed", "absent", None)
    assert graph["truncated"]
    api.http.delete("/jobs/name:mail").raise_for_status()
    graph = api.http.get("/jobs/name:load/dependencies").json()
    assert ([job["name"] for job in graph["downstream"]], graph["truncated"]) == (["report"], False)


def test_manual_run_has_its_own_task(api: Api) -> None:
    path = f"/jobs/{api.job()['jobId']}"
    run = api.http.post(f"{path}/runs", json={"task": {"http": {"json": {"amount": 5}}}}).json()["runId"]
    assert api.http.get(f"/runs/{run}").json()["task"]["http"]["json"] == {"amount": 5}
    assert api.http.get(path).json()["task"]["http"]["json"] is None
    for task in ({"http": {"url": "nowhere"}}, {"http": None, "celery": {"name": "mail.send"}}):
        problem(api.http.post(f"{path}/runs", json={"task": task}), 422, "validation")
    assert api.rows("SELECT count(*) FROM runs") == [(1,)]


def test_search_ignores_the_jobs_of_other_teams(
    api: Api, other: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.job("report-own", description="monthly")
    for number in range(3):
        other.job(f"report-{number}", description="monthly")
    expected = result(api.http, q="monthly")
    assert ([job["name"] for job in expected["items"]], expected["counts"]["all"]["count"]) == (
        ["report-own"],
        1,
    )
    monkeypatch.setattr(search, "MAX_SCANNED_JOBS", 2)
    assert result(api.http, q="monthly") == expected, (
        "only the other team is too large to search descriptions"
    )
    monkeypatch.setattr(search, "MAX_SCANNED_JOBS", 0)
    assert result(api.http, q="report")["counts"]["all"]["count"] == 1
