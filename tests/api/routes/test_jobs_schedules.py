"""Requests that evaluate schedules: their budget of steps, years in expressions, and typed times."""

from __future__ import annotations

import json
import threading
from datetime import timedelta
from typing import Any

import pytest

from tests.support.api import TASK, Api, problem
from tocsin import yaml_strict
from tocsin.clock import now
from tocsin_api import dispatch
from tocsin_api.console import page

MINUTELY = [f"{second} */1 * * * *" for second in range(1, 21)]


def preview(api: Api, schedule: Any, **body: Any) -> Any:
    return api.http.post("/schedules/preview", json={"schedule": schedule, **body})


def test_step_budget_is_per_request(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "MAX_STEPS", 500)
    refused = problem(preview(api, "0 * * * *", count=1000), 422, "too_many_steps")
    assert refused["detail"] == "evaluating the schedules takes more than 500 steps"
    assert [preview(api, "0 * * * *", count=400).status_code for _ in range(2)] == [200, 200]


def test_excluded_times_are_counted_by_the_day(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "MAX_STEPS", 10_000)
    schedule = {"any": MINUTELY, "except": {"dates": "2030-01-01..2030-01-10"}}
    answer = preview(api, schedule, count=1, **{"from": "2030-01-01"}).json()
    assert answer["times"] == ["2030-01-11T00:00:01Z"]
    assert [day["lastTime"] for day in answer["excluded"]] == [
        f"2030-01-{n:02}T23:59:20Z" for n in range(1, 11)
    ]


def test_calendar_counts_by_the_hour_and_is_incomplete_beyond_the_budget(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.job(schedule=MINUTELY[0])
    monkeypatch.setattr(dispatch, "MAX_STEPS", 6000)
    days = {"from": str(now().date() + timedelta(days=1)), "to": str(now().date() + timedelta(days=30))}
    calendar = api.http.get("/occurrences", params=days).json()
    assert (calendar["complete"], [hour["scheduled"] for hour in calendar["items"]]) == (True, [60] * 720)
    api.job("second", schedule=MINUTELY[1])
    monkeypatch.setattr(dispatch, "MAX_STEPS", 1000)
    assert api.http.get("/occurrences", params=days).json()["complete"] is False


@pytest.mark.slow
def test_hourly_backfill_of_a_year_needs_a_tenth_of_the_budget(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatch, "MAX_STEPS", dispatch.MAX_STEPS // 10)
    api.job(
        schedule={"cron": "0 * * * *", "except": {"weekdays": "sat-sun", "holidays": "DE", "shift": "next"}}
    )
    answer = api.http.post(
        "/jobs/name:nightly/backfills?dryRun=true", json={"from": "2025-01-01", "to": "2025-12-31"}
    )
    assert answer.json()["total"] == 252 * 24


@pytest.mark.slow
@pytest.mark.parametrize(
    "url",
    [
        "/occurrences?from=9999-12-31T00:00:00Z", "/service-levels?to=0001-01-02T00:00:00Z",
        "/runs?to=9999-12-31", "/runs?to=now", "/jobs/name:nightly/why?at=9999-12-31",
    ],
)  # fmt: skip
def test_unusable_time_is_refused(api: Api, url: str) -> None:
    api.job()
    problem(api.http.get(url), 422, "validation")


@pytest.mark.parametrize(
    "schedule",
    [
        {"cron": "cron(0 * * * ? 2020-2090)", "dialect": "eventbridge", "timeZone": "Asia/Tokyo"},
        {
            "cron": "0 * * * *",
            "start": "2020-01-01T00:00:00Z",
            "end": "2090-12-31T23:59:59Z",
            "timeZone": "Asia/Tokyo",
        },
    ],
)
def test_years_only_limit_a_schedule(api: Api, schedule: dict[str, str]) -> None:
    created = now()
    api.job(schedule=schedule, catchUp="all")
    ((first,),) = api.rows("SELECT scheduled_at FROM triggers")
    assert created < first <= now() + timedelta(hours=1)


def test_year_in_the_past_is_refused(api: Api) -> None:
    job = {"name": "a", "task": TASK, "schedule": {"cron": "0 0 12 * * ? 2020", "dialect": "quartz"}}
    problem(api.http.post("/jobs?dryRun=true", json=job), 422, "validation", "#/schedule/end")


def test_relative_times_are_in_the_zone_of_the_job(api: Api) -> None:
    api.job(schedule={"cron": "0 7 * * *", "timeZone": "Asia/Tokyo"})
    yesterday = (now() + timedelta(hours=9)).date() - timedelta(days=1)
    expected = f"{yesterday - timedelta(days=1)}T22:00:00.000000Z"
    for typed in ("yesterday", "yesterday 07:00"):
        assert api.http.get("/jobs/name:nightly/why", params={"at": typed}).json()["nominalTime"] == expected
    backfill = api.http.post(
        "/jobs/name:nightly/backfills?dryRun=true", json={"from": "yesterday", "to": "now"}
    )
    assert backfill.json()["times"][0]["nominalTime"] == expected


@pytest.mark.parametrize(
    ("field", "fix"),
    [
        ("sla", "write serviceLevel instead, such as `{succeedWithin: 1h}`"),
        ("dependsOn", "write after instead"),
    ],
)
def test_field_of_another_scheduler_gets_its_name_here(api: Api, field: str, fix: str) -> None:
    assert api.http.post("/jobs", json={"name": "a", "task": TASK, field: "x"}).json()["fix"] == fix


def test_editor_parses_and_renders_outside_of_the_event_loop(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads = {}

    def record(module: Any, name: str) -> None:
        function = getattr(module, name)

        def recorded(*arguments: Any, **options: Any) -> Any:
            threads[name] = threading.current_thread().name
            return function(*arguments, **options)

        monkeypatch.setattr(module, name, recorded)

    for module, name in ((yaml_strict, "read"), (page, "render"), (page, "parse_qsl")):
        record(module, name)
    text = yaml_strict.dump({"name": "nightly", "task": TASK, "schedule": "0 7 1 1 *"})
    form = {"text": text, "version": 1, "base": json.dumps({"name": "nightly", "task": TASK})}
    answer = api.http.post(f"/ui/jobs/{api.job()['jobId']}/edit", data=form)
    assert (answer.status_code, f"{now().year + 3}-01-01" in answer.text) == (200, True)
    assert threads == dict.fromkeys(("read", "render", "parse_qsl"), "AnyIO worker thread")
