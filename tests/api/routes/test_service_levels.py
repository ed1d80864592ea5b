"""Service levels over HTTP: the field of a job, the counts, the breaches."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.api.teams import listed
from tests.support.api import TASK, Api, problem
from tocsin.ids import parse_job_id, partition_of, run_id

LEVELS = {"startWithinSec": 300, "succeedWithinSec": 10800}
DAY = datetime(2026, 3, 2, 7, tzinfo=UTC)


def test_field_is_stored_apart_and_shown_where_it_is_used(api: Api) -> None:
    plain = api.job("plain", schedule="@hourly")
    assert "serviceLevel" not in plain
    job = api.job("levelled", schedule="@hourly", serviceLevel={"startWithin": "5m", "succeedWithin": "3h"})
    assert job["serviceLevel"] == LEVELS
    assert api.http.get("/jobs/name:levelled").json() == job
    assert {item["name"]: item.get("serviceLevel") for item in api.http.get("/jobs").json()["items"]} == {
        "levelled": LEVELS,
        "plain": None,
    }
    stored = api.rows("SELECT definition ? 'serviceLevel', extras FROM jobs ORDER BY name")
    assert stored == [(False, {"serviceLevel": LEVELS}), (False, None)]
    changed = api.http.patch("/jobs/name:levelled", json={"serviceLevel": {"startWithin": None}}).json()
    assert changed["serviceLevel"] == {"startWithinSec": None, "succeedWithinSec": 10800}
    assert api.rows("SELECT level FROM checks") == [("succeed",)]
    assert "serviceLevel" not in api.http.patch("/jobs/name:levelled", json={"serviceLevel": None}).json()
    assert api.rows("SELECT count(*) FROM checks") == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "pointer", "detail"),
    [
        ({"serviceLevel": {"startWithin": "5m"}}, "#/serviceLevel", "serviceLevel needs a schedule"),
        (
            {"schedule": "@daily", "serviceLevel": {"startWithin": "5m", "succeedWithin": "1m"}},
            "#/serviceLevel/succeedWithin",
            "succeedWithin is shorter than startWithin",
        ),
        ({"schedule": "@daily", "serviceLevel": {}}, "#/serviceLevel", "the service level is empty"),
        ({"schedule": "@daily", "serviceLevel": {"startWithin": "8d"}}, "#/serviceLevel/startWithin", ""),
        ({"schedule": "@daily", "serviceLevel": {"finishWithin": "8m"}}, "#/serviceLevel/finishWithin", ""),
    ],
)
def test_invalid_service_level_is_rejected(api: Api, document: Any, pointer: str, detail: str) -> None:
    answer = api.http.post("/jobs", json={"name": "x", "task": TASK, **document})
    assert detail in problem(answer, 422, "validation", pointer)["errors"][0]["detail"]


def test_apply_keeps_fields_that_a_document_omits(api: Api) -> None:
    """Programs of the previous release replace jobs and know no service levels."""
    job = api.job("applied", schedule="@hourly", serviceLevel=LEVELS)
    document: dict[str, Any] = {"name": "applied", "schedule": "@hourly", "task": TASK}

    def apply(version: int, **more: Any) -> Any:
        body = {"jobs": [{"job": {**document, **more}, "version": version}]}
        answer = api.http.post("/jobs/apply", json=body)
        assert answer.status_code == 200, answer.text
        return answer.json()

    assert apply(job["version"])["unchanged"] == 1
    assert apply(job["version"], description="new")["updated"] == 1
    assert api.http.get("/jobs/name:applied").json()["serviceLevel"] == LEVELS
    assert apply(job["version"] + 1, description="new", serviceLevel=None)["updated"] == 1
    assert "serviceLevel" not in api.http.get("/jobs/name:applied").json()


def test_counts_and_breaches_are_listed_in_pages(api: Api) -> None:
    jobs = [api.job(f"job-{n}", schedule="@hourly", owner=f"owner-{n % 2}") for n in range(3)]
    for number, job in enumerate(jobs):
        key = (partition_of(parse_job_id(job["jobId"])), parse_job_id(job["jobId"]))  # type: ignore[arg-type]
        for day in range(3):
            at = DAY + timedelta(days=day)
            api.rows(
                "INSERT INTO level_days VALUES (%s, %s, %s, 'succeed', 24, %s, 1) RETURNING 1",
                *key,
                at.date(),
                number,
            )
            api.rows(
                "INSERT INTO breaches VALUES (%s, %s, %s, 'succeed', %s, 1, %s, %s, 'timeout') RETURNING 1",
                *key, at, at, at + timedelta(hours=3), at + timedelta(hours=3),
            )  # fmt: skip

    def pages(path: str, **query: Any) -> list[dict[str, Any]]:
        items: list[dict[str, Any]] = []
        cursor: dict[str, str] = {}
        while True:
            answer = api.http.get(path, params={"limit": 2, **query, **cursor})
            assert answer.status_code == 200, answer.text
            items += answer.json()["items"]
            if answer.json()["nextCursor"] is None:
                return items
            cursor = {"cursor": answer.json()["nextCursor"]}

    march = {"from": "2026-03-01T00:00:00Z", "to": "2026-03-03T00:00:00Z"}
    assert [
        (item["jobName"], item["checked"], item["breached"]) for item in pages("/service-levels", **march)
    ] == [
        ("job-2", 48, 4),
        ("job-1", 48, 2),
        ("job-0", 48, 0),
    ]
    assert {item["jobName"] for item in pages("/service-levels", owner="owner-0", **march)} == {
        "job-0",
        "job-2",
    }
    assert pages("/service-levels", job="job-1", **march)[0]["excused"] == 2
    assert pages("/service-levels") == [], "the last 30 days"

    listed = pages("/breaches")
    assert len({item["runId"] for item in listed}) == 9
    assert [item["nominalTime"] for item in listed] == sorted(
        (item["nominalTime"] for item in listed), reverse=True
    )
    job_breaches = pages("/breaches", job=jobs[0]["jobId"], **march)
    assert [item["runId"] for item in job_breaches] == [run_id(parse_job_id(jobs[0]["jobId"]), DAY)]  # type: ignore[arg-type]
    assert (job_breaches[0]["cause"], job_breaches[0]["deadline"], job_breaches[0]["recoveredAt"]) == (
        "timeout",
        "2026-03-02T10:00:00.000000Z",
        None,
    )
    first = api.http.get("/breaches", params={"limit": 2}).json()["nextCursor"]
    problem(api.http.get("/breaches", params={"cursor": first, "owner": "owner-0"}), 400, "bad_cursor")


def test_counts_and_breaches_of_other_teams_are_not_listed(api: Api, other: Api) -> None:
    own_id, _ = (team.job(schedule="@hourly")["jobId"] for team in (api, other))
    api.db.execute(
        "INSERT INTO level_days SELECT partition_id, job_id, %s, 'succeed', 24, 1, 0 FROM jobs", (DAY.date(),)
    )
    api.db.execute(
        "INSERT INTO breaches SELECT partition_id, job_id, %(at)s, 'succeed', %(at)s, 1, %(at)s, %(at)s, 'timeout' FROM jobs",
        {"at": DAY},
    )
    for path in ("/service-levels", "/breaches"):
        assert listed(api, f"{path}?from=2026-03-01&to=2026-03-04", "jobId") == [own_id]
