"""Schedules with excluded days over HTTP: responses include the next run and the excluded times."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.support.api import Api, problem
from tocsin.clock import now

DAY = timedelta(days=1)


def test_responses_show_the_next_run_and_the_excluded_days(api: Api) -> None:
    today = now().replace(hour=0, minute=0, second=0, microsecond=0)
    days = [f"{today + n * DAY:%F}" for n in range(3)]
    schedule = {"cron": "0 */6 * * *", "except": {"dates": [f"{days[0]}..{days[2]}"]}}
    job = api.job(schedule=schedule)
    following = today + 3 * DAY
    assert datetime.fromisoformat(job["nextRunAt"]) == following
    ((stop,),) = api.rows("SELECT scheduled_at FROM triggers")
    assert now() - timedelta(minutes=1) < stop < following  # it also stops at excluded times
    for path in ("/jobs/name:nightly", "/jobs"):
        answer = api.http.get(path).json()
        assert (answer.get("items") or [answer])[0]["nextRunAt"] == job["nextRunAt"]

    preview = api.http.post(
        "/schedules/preview", json={"schedule": schedule, "from": today.isoformat(), "count": 2}
    ).json()
    assert preview["times"] == [f"{at:%FT%TZ}" for at in (following, following + timedelta(hours=6))]
    assert [(entry["nominalTime"][:10], entry["count"]) for entry in preview["excluded"]] == [
        (days[0], 3), (days[1], 4), (days[2], 4),
    ]  # fmt: skip
    assert "excluded" not in api.http.post("/schedules/preview", json={"schedule": "@daily"}).json()

    span = {"from": (today + DAY).isoformat(), "to": (following).isoformat()}
    items = api.http.get("/jobs/name:nightly/occurrences", params=span).json()["items"]
    assert [(item["outcome"], item.get("reason"), item.get("count")) for item in items] == [
        ("gap", "excluded", 4), ("gap", "excluded", 4), ("predicted", None, None),
    ]  # fmt: skip

    run = api.http.post("/jobs/name:nightly/runs", json={})
    assert run.status_code == 202
    assert run.json()["warnings"][0]["detail"] == f"the schedule excludes this time: {days[0]}..{days[2]}"
    api.job("plain", schedule="@daily")
    assert "warnings" not in api.http.post("/jobs/name:plain/runs", json={}).json()


def test_edit_ends_the_gap_of_an_excluded_day(api: Api) -> None:
    moment = now()
    today = moment.replace(hour=0, minute=0, second=0, microsecond=0)
    api.job(schedule={"cron": "* * * * *", "except": {"dates": [f"{today:%F}"]}})
    api.rows(
        "INSERT INTO gaps SELECT partition_id, job_id, %s, %s, 1440, false, 1, now(), 'excluded' FROM jobs RETURNING 1",
        today, today + timedelta(minutes=1439),
    )  # fmt: skip
    # A node records the gap and advances the trigger together.
    api.rows("UPDATE triggers SET scheduled_at = %s, fire_at = %s RETURNING 1", today + DAY, today + DAY)
    assert api.http.get("/jobs/name:nightly/why").json()["code"] == "excluded"
    api.http.patch("/jobs/name:nightly", json={"schedule": {"except": None}})
    ((first, last, count, reason),) = api.rows("SELECT first_at, last_at, count, reason FROM gaps")
    assert (first, reason, count) == (today, "excluded", (last - today) // timedelta(minutes=1) + 1)
    assert moment - timedelta(minutes=1) < last <= now()


@pytest.mark.slow
def test_refusals_name_the_field(api: Api) -> None:
    def refused(schedule: object) -> dict[str, str]:
        answer = api.http.post(
            "/jobs",
            json={"name": "a", "task": {"http": {"url": "http://127.0.0.1:1/"}}, "schedule": schedule},
        )
        (error,) = problem(answer, 422, "validation")["errors"]
        return error

    holiday = {"cron": "0 0 25 12 *", "except": {"holidays": "DE"}}
    assert refused(holiday)["detail"] == "except leaves no time to run"
    unknown = refused({"cron": "0 0 * * *", "except": {"holidays": "NW"}})
    assert (unknown["pointer"], unknown["fix"]) == ("#/schedule/except", "write DE-NW or CH-NW")
    assert refused({"any": ["0 9 * * *", "0 25 * * *"]})["pointer"] == "#/schedule/any"
    quartz = refused({"cron": "0 8 ? * 3", "dialect": "quartz"})
    assert quartz["detail"] == "not a quartz expression: it has 5 fields"


def test_dialect_is_stored_translated_with_the_name_of_the_job(api: Api) -> None:
    schedules = [
        api.job(name, schedule={"cron": "H H * * *", "dialect": "jenkins"})["schedule"] for name in ("a", "b")
    ]
    assert schedules[0]["cron"] != schedules[1]["cron"]
    assert all(part.isdigit() for part in schedules[0]["cron"].split()[:2])
    assert "dialect" not in schedules[0]


def test_patch_switches_between_one_expression_and_several(api: Api) -> None:
    path = f"/jobs/{api.job(schedule={'cron': '0 7 * * *', 'fold': 'both'})['jobId']}"
    for kind, value in (("any", ["0 7 * * *", "0 9 * * *"]), ("cron", "0 8 * * *")):
        schedule = (
            api.http.patch(path, json={"schedule": {kind: value}}).raise_for_status().json()["schedule"]
        )
        assert (schedule[kind], schedule["fold"]) == (value, "both")
