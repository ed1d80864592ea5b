"""Applying many jobs in one request: atomic, and without writes for unchanged jobs."""

from __future__ import annotations

from typing import Any

from tests.api.teams import colliding_name
from tests.support.api import TASK, Api, problem


def wanted(name: str, version: int | None = None, **more: Any) -> dict[str, Any]:
    return {"job": {"name": name, "task": TASK, **more}, "version": version}


def applied(api: Api, *jobs: dict[str, Any], **more: Any) -> dict[str, int]:
    answer = api.http.post("/jobs/apply", json={"jobs": list(jobs), **more})
    assert answer.status_code == 200, answer.text
    return {what: count for what, count in answer.json().items() if count}


def test_created_changed_left_and_removed(api: Api) -> None:
    assert applied(api, wanted("a"), wanted("b"), wanted("c")) == {"created": 3}
    before = api.rows("SELECT xmin::text, name FROM jobs ORDER BY name")
    done = applied(api, wanted("a", 1), wanted("b", 1, timeout="20m"), remove=["c", "never-there"])
    assert done == {"unchanged": 1, "updated": 1, "removed": 1}
    after = api.rows("SELECT xmin::text, name FROM jobs ORDER BY name")
    assert [old == new for old, new in zip(before, after, strict=True)] == [True, False, False]
    assert api.rows("SELECT operation, target, change ->> 'timeout' FROM audit_events ORDER BY event_id")[
        3:
    ] == [
        ("applyJobs", "/jobs/name:b", "20m"),
        ("applyJobs", "/jobs/name:c", None),
    ]


def test_created_jobs_are_listed_in_the_reverse_order_of_the_request(api: Api) -> None:
    names = list("qwertzuiop")
    applied(api, *map(wanted, names))
    assert [job["name"] for job in api.http.get("/jobs").json()["items"]] == names[::-1]


def test_rejected_apply_writes_nothing(api: Api) -> None:
    api.job("taken")
    answer = api.http.post("/jobs/apply", json={"jobs": [wanted("new"), wanted("taken")]})
    problem(answer, 409, "name_taken")
    answer = api.http.post("/jobs/apply", json={"jobs": [wanted("new"), wanted("taken", 7, timeout="1m")]})
    problem(answer, 412, "stale_version")
    past = wanted("past", schedule={"at": "2020-01-01T00:00:00Z"})
    answer = api.http.post("/jobs/apply?dryRun=true", json={"jobs": [wanted("new"), past]})
    assert [error["pointer"] for error in problem(answer, 422, "validation")["errors"]] == [
        "#/jobs/1/job/schedule/at"
    ]
    assert api.rows("SELECT name FROM jobs") == [("taken",)]


def test_dry_run_writes_nothing(api: Api) -> None:
    assert api.http.post("/jobs/apply?dryRun=true", json={"jobs": [wanted("new")]}).status_code == 200
    assert api.rows("SELECT name FROM jobs") == []


def test_paused_job_stays_paused_if_its_file_omits_the_state(api: Api) -> None:
    api.job("a", paused=True)
    assert applied(api, wanted("a", 1) | {"keepPaused": True}) == {"unchanged": 1}
    assert applied(api, wanted("a", 1)) == {"updated": 1}


def test_many_are_read_by_their_names(api: Api) -> None:
    made = {api.job(f"job-{n}")["name"] for n in range(5)}
    answer = api.http.post("/jobs/lookup", json={"names": [*made, "never-there"]})
    assert {item["name"] for item in answer.json()["items"]} == made


def test_lookup_and_apply_ignore_the_jobs_of_other_teams(api: Api, other: Api) -> None:
    name = colliding_name("nightly")
    other.job(name)
    assert api.http.post("/jobs/lookup", json={"names": [name]}).json()["items"] == []
    assert applied(api, wanted(name))["created"] == 1
    assert other.http.get(f"/jobs/name:{name}").json()["version"] == 1


def test_plan_for_a_deleted_job_leaves_its_successor(api: Api) -> None:
    ids = {"a": api.job("a")["jobId"]}
    api.http.delete("/jobs/name:a")
    successor = api.job("a")["jobId"]
    for change in ({"jobs": [wanted("a", 1, timeout="1m")]}, {"remove": ["a"]}):
        problem(api.http.post("/jobs/apply", json=change | {"jobIds": ids}), 412, "stale_version")
    assert applied(api, wanted("a", 1, timeout="1m"), jobIds={"a": successor}) == {"updated": 1}


def test_name_may_occur_only_once(api: Api) -> None:
    body = {"jobs": [wanted("a", 1), wanted("b"), wanted("b")], "remove": ["a"]}
    errors = problem(api.http.post("/jobs/apply", json=body), 422, "validation")["errors"]
    assert [error["pointer"] for error in errors] == ["#/jobs/0/job/name", "#/jobs/2/job/name"]


def test_dry_run_finds_what_the_write_would_refuse(api: Api) -> None:
    api.job("a")
    path, past = "/jobs/apply?dryRun=true", wanted("a", 1, schedule={"at": "2020-01-01T00:00:00Z"})
    problem(api.http.post(path, json={"jobs": [wanted("a")]}), 409, "name_taken")
    problem(api.http.post(path, json={"jobs": [past]}), 422, "validation", "#/jobs/0/job/schedule/at")
    assert api.http.post(path, json={"remove": ["a"]}).json()["removed"] == 1
    assert api.rows("SELECT version, (SELECT count(*) FROM audit_events) FROM jobs") == [(1, 1)]


def test_repeated_update_is_accepted_only_if_it_is_equal(api: Api) -> None:
    def update(value: Any) -> dict[str, Any]:
        return wanted("a", 1, task={"http": TASK["http"] | {"json": [value]}})

    api.job("a")
    assert [applied(api, update(0)), applied(api, update(0))] == [{"updated": 1}, {"unchanged": 1}]
    refused = problem(api.http.post("/jobs/apply", json={"jobs": [update(False)]}), 412, "stale_version")
    assert refused["detail"] == "a has version 2"
