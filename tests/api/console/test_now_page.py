"""Pages show true numbers with many jobs, next to other teams, in any time zone and with several databases."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from sqlalchemy import and_
from starlette.testclient import TestClient

from tests.support.api import Api
from tests.support.databases import Databases
from tests.support.run_rows import run_of
from tocsin.config.settings import Settings
from tocsin.store.jobs.listing import JobFilter, search_conditions
from tocsin.store.runs import recent, summary
from tocsin.store.scheduled_times import calendar
from tocsin.store.shards import connect, engine_for
from tocsin_api.app import create_app


@pytest.fixture
def settings(database_url: str, redis_url: str) -> Settings:
    return Settings(database_url=database_url, broker_url=redis_url)  # the front page examines the broker


@pytest.mark.gate
@pytest.mark.long
def test_failures_of_more_jobs_than_groups_are_counted_and_retried(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(summary, "MAX_GROUPS", 2)
    for number in range(7):
        run_of(api, api.job(f"job-{number}")["name"], "failed", 1, "timeout")
    page = api.http.get("/ui/").text
    assert "7 failed runs will run again" in page
    assert "2 more jobs" in page
    (count,) = set(re.findall(r'name="expect" value="(\d+)"', page))
    assert (
        "Retrying 7 runs"
        in api.http.post("/ui/failures", data={"cause": "timeout 127.0.0.1:1", "expect": count}).text
    )


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("few_jobs", [0, 10], ids=["large team", "small team"])
def test_failures_of_another_team_hide_none(api: Api, monkeypatch, few_jobs: int) -> None:
    monkeypatch.setattr("tocsin_api.console.page.QUICK_COUNT", 2)
    monkeypatch.setattr(recent, "FEW_JOBS", few_jobs)
    run_of(api, api.job("ours")["name"], "failed", 9, "timeout")
    api.job("theirs")
    for minutes in range(4):
        run_of(api, "theirs", "failed", minutes, "timeout")
    assert "2+ runs failed" in api.http.get("/ui/").text
    assert "Only the latest 2 failed runs are counted" in api.http.get("/ui/calendar").text
    for page, button in (("", "Retry 5"), ("runs?tab=unresolved", "Retry all 5")):
        response = api.http.get(f"/ui/{page}")
        assert button not in response.text
        (link,) = re.findall('href="([^"]+)">Count more', response.text)
        assert button in api.http.get(response.url.join(html.unescape(link))).text
    api.db.execute("UPDATE jobs SET namespace = 'other' WHERE name = 'theirs'")
    assert "1 run failed" in api.http.get("/ui/").text


@pytest.mark.slow
@pytest.mark.parametrize(("few_jobs", "later"), [(2, "second"), (1, "first")])
def test_next_run_is_found_behind_those_of_other_teams(api: Api, monkeypatch, few_jobs, later) -> None:
    monkeypatch.setattr(calendar, "FEW_JOBS", few_jobs)
    monkeypatch.setattr(calendar, "_upcoming", {})
    first = api.job("first", schedule={"at": "2099-01-01T00:00:00Z"})
    api.db.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
        " SELECT partition_id, '2098-01-01Z', gen_random_uuid(), '2098-01-01Z', 'schedule', 1"
        " FROM jobs, generate_series(1, %s)",
        [calendar.NEXT],
    )
    api.job("second", schedule={"at": "2099-02-01T00:00:00Z"})
    assert api.http.get("/occurrences").json()["next"][0]["jobId"] == first["jobId"]
    api.http.post("/jobs/name:first/pause", json={}).raise_for_status()
    # Only a team with many jobs gets the cached times.
    assert api.http.get("/occurrences").json()["next"][0]["jobName"] == later


def test_new_job_is_in_the_calendar_immediately(api: Api) -> None:
    address = "/occurrences?from=2099-01-01T00:00:00Z"
    assert api.http.get(address).json()["items"][0]["scheduled"] == 0
    api.job(schedule={"every": "10m"})
    assert api.http.get(address).json()["items"][0]["scheduled"] == 6


def test_past_times_of_the_present_hour_are_not_upcoming(api: Api, settings: Settings) -> None:
    api.job(schedule="*/10 * * * *")
    start = datetime(2099, 1, 1, 0, 30, tzinfo=UTC)
    assert calendar.read(settings.shards, "default", start, 3, start + timedelta(minutes=95)).hours == [
        0,
        2,
        6,
    ]


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["Asia/Kolkata", "Asia/Kathmandu", "America/New_York"])
def test_hours_begin_in_the_requested_zone(api: Api, zone: str) -> None:
    run_of(api, api.job()["name"], "failed", 1, "timeout")
    (group,) = api.http.get("/runs/summary", params={"by": "hour", "zone": zone}).json()["items"]
    hour, run = (
        datetime.fromisoformat(group[name]).astimezone(ZoneInfo(zone)) for name in ("hour", "newestTime")
    )
    assert hour == run.replace(minute=0, second=0, microsecond=0)


@pytest.mark.slow
def test_runs_of_each_status_are_found_among_many_jobs(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(recent, "FEW_JOBS", 0)
    api.job("nightly")
    statuses = ["scheduled", "waiting", "queued", "running", "failed", "cancelled", "skipped", "succeeded"]
    for minutes, status in enumerate(statuses):
        run_of(api, "nightly", status, minutes)
    for selection in (*([status] for status in statuses), statuses[1:5], statuses):
        runs = api.http.get("/runs", params={"status": ",".join(selection)}).json()["items"]
        assert [run["status"] for run in runs] == selection


@pytest.mark.slow
def test_search_matches_common_words_too(api: Api) -> None:
    for name in ("invoice-4711", "invoice-4712", "invoice-815", "refund-4711"):
        run_of(api, api.job(name)["name"], "succeeded", 1)
    api.db.execute("ANALYZE jobs")
    with engine_for(api.url).connect() as conn:
        conditions = search_conditions(conn, JobFilter(namespace="default", name="*invoice-471*"))
    assert "%%-471%" in and_(*conditions).compile().params.values(), (
        "the index is not asked for the common word"
    )
    for path, field in (("/jobs", "name"), ("/runs", "jobName")):
        items = api.http.get(path, params={"name": "*invoice-471*"}).json()["items"]
        assert {item[field] for item in items} == {"invoice-4711", "invoice-4712"}


@pytest.fixture
def two_shards(sharded: str, redis_url: str, shard_urls: list[str]) -> Iterator[TestClient]:
    """Provide an API with job-1 to job-6 in two databases; job-N has failed N times."""
    with (
        TestClient(create_app(Settings(database_url=sharded, broker_url=redis_url))) as http,
        connect(shard_urls[0]) as first,
        connect(shard_urls[1]) as second,
    ):
        shards = Api(http, first), Api(http, second)
        for count in range(1, 7):
            name = shards[0].job(f"job-{count}")["name"]
            for shard in shards:
                for minutes in range(count):
                    run_of(shard, name, "failed", 10 * count + minutes, "timeout")
        assert all(shard.counts()["runs"] for shard in shards)
        yield http
    for url in shard_urls:
        engine_for(url).dispose()


@pytest.mark.slow
def test_groups_of_several_databases_are_merged(two_shards: TestClient) -> None:
    (group,) = two_shards.get("/runs/summary?unresolved=true").json()["items"]
    assert (group["count"], group["jobs"], group["error"]) == (21, 6, "timeout of job-1")
    assert [(job["jobName"], job["count"]) for job in group["topJobs"]] == [
        (f"job-{n}", n) for n in range(6, 0, -1)
    ]
    assert two_shards.get(f"/runs/{group['oldestRunId']}").json()["jobName"] == "job-6"


@pytest.mark.slow
def test_pages_name_a_missing_database(
    two_shards: TestClient, shard_urls: list[str], databases: Databases
) -> None:
    databases.drop(shard_urls[1].rpartition("/")[2])
    for page in ("", "runs", "jobs", "calendar"):
        assert "of database 512-1023 are missing" in two_shards.get(f"/ui/{page}").text, page


@pytest.mark.slow
def test_days_beyond_the_count_limit_are_not_shown_as_empty(api: Api, monkeypatch) -> None:
    job = api.job("busy")
    for minutes in range(3):
        run_of(api, "busy", "failed", minutes, "timeout")
    earlier = datetime.now(UTC).date() - timedelta(days=5)
    assert f"{earlier}: no runs in the history" in api.http.get(f"/ui/jobs/{job['jobId']}").text
    monkeypatch.setattr("tocsin_api.console.job_pages.COUNTED_RUNS", 2)
    page = api.http.get(f"/ui/jobs/{job['jobId']}").text
    assert f"{earlier}: not counted" in page
    assert "Only the latest 2 runs are counted" in page


def _job_with_url(api: Api, name: str, url: str, **more) -> str:
    return api.job(name, task={"http": {"url": url}}, **more)["name"]


@pytest.mark.slow
def test_causes_differ_by_host_and_status_and_only_one_is_retried(api: Api) -> None:
    for name, host, status in (("a", "one", 503), ("b", "one", 503), ("c", "one", 401), ("d", "two", 503)):
        run_of(
            api, _job_with_url(api, name, f"https://{host}.example.com/{name}"), "failed", 1, "http_status"
        )
        api.db.execute("UPDATE runs SET http_status = %s WHERE http_status IS NULL", [status])
    groups = api.http.get("/runs/summary?by=cause&unresolved=true").json()["items"]
    assert {group["title"]: group["jobNames"] for group in groups} == {
        "HTTP 503 from one.example.com": ["a", "b"],
        "HTTP 401 from one.example.com": ["c"],
        "HTTP 503 from two.example.com": ["d"],
    }
    assert api.http.get("/ui/").text.count("<article") == 3
    assert (
        "Retrying 2 runs"
        in api.http.post("/ui/failures", data={"cause": groups[0]["cause"], "expect": 2}).text
    )
    assert {run["jobName"] for run in api.http.get("/runs?unresolved=true").json()["items"]} == {"c", "d"}


@pytest.mark.slow
def test_causes_beyond_the_shown_ones_are_counted(api: Api, monkeypatch) -> None:
    monkeypatch.setattr("tocsin_api.routes.waits.MAX_CAUSES", 1)
    monkeypatch.setattr("tocsin_api.console.now_page.CAUSES", 1)
    for number in range(3):
        name = _job_with_url(
            api, f"job-{number}", f"https://host-{number}.example.com/", pool=f"pool-{number}"
        )
        run_of(api, name, "queued", 5 + number)
        run_of(api, name, "failed", 20, "timeout")
    page = api.http.get("/ui/").text
    assert "No worker takes runs of tier default, pool pool-2" in page
    assert "2 more runs with other causes" in page
    assert "2 more failures with other causes" in page


@pytest.mark.slow
def test_owner_filter_limits_the_page_and_its_buttons(api: Api) -> None:
    for owner in ("finance", "data"):
        run_of(api, api.job(f"{owner}-job", owner=owner)["name"], "failed", 1, "timeout")
    page = api.http.get("/ui/?owner=data").text
    assert ("data-job" in page, "finance-job" in page) == (True, False)
    form = {"cause": "timeout 127.0.0.1:1", "owner": "data", "expect": 1, "action": "dismiss"}
    assert "Dismissed 1 failure" in api.http.post("/ui/failures", data=form).text
    assert [run["jobName"] for run in api.http.get("/dead-letters").json()["items"]] == ["finance-job"]


@pytest.mark.slow
def test_job_that_no_node_fires_is_reported(api: Api) -> None:
    assert "Create a job" in api.http.get("/ui/").text
    api.job(schedule={"at": "2099-01-01T00:00:00Z"})
    assert api.http.get("/waits").json()["unfired"] is None
    api.db.execute("UPDATE triggers SET fire_at = now() - interval '2 minutes'")
    assert "Runs are not being started" in api.http.get("/ui/").text


@pytest.mark.slow
@pytest.mark.parametrize("few_jobs", [0, 10], ids=["large team", "small team"])
def test_hours_count_the_runs_of_the_team_or_none(api: Api, monkeypatch, few_jobs: int) -> None:
    monkeypatch.setattr(recent, "FEW_JOBS", few_jobs)
    for name, status, minutes in (("ours", "failed", 5), ("more", "succeeded", 70), ("theirs", "failed", 5)):
        run_of(api, api.job(name)["name"], status, minutes)
    api.db.execute("UPDATE jobs SET namespace = 'other' WHERE name = 'theirs'")
    hours = api.http.get("/runs/hours?hours=3").json()["items"]
    assert [hour["counts"] for hour in hours] == [{}, {"succeeded": 1}, {"failed": 1}]
    monkeypatch.setattr("tocsin.store.runs.hourly.MAX_RUNS", 1)
    assert api.http.get("/runs/hours?hours=3").json()["items"] == []


@pytest.mark.slow
def test_unknown_addresses_lead_to_pages_with_the_navigation(api: Api) -> None:
    assert api.http.get("/", headers={"accept": "text/html"}).url.path == "/ui/"
    for place in ("unknown/page", "runs/unknown"):
        response = api.http.get(f"/ui/{place}")
        assert (response.status_code, 'aria-label="Pages"' in response.text) == (404, True)


@pytest.mark.slow
def test_defect_in_a_page_is_logged_and_shown_as_an_error_page(api: Api, monkeypatch, caplog) -> None:
    monkeypatch.setattr("tocsin_api.console.charts.run_columns", None)
    response = api.http.get("/ui/")
    assert (response.status_code, "Back to the front page" in response.text) == (500, True)
    assert "page_failed" in caplog.text
