"""Channels and `notify` over HTTP."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from psycopg.types.json import Jsonb
from starlette.testclient import TestClient

from tests.support.api import TASK, Api, problem
from tocsin.config.settings import Settings
from tocsin.store import earlier_releases
from tocsin.store.cluster import features
from tocsin.store.shards import connect, engine_for
from tocsin_api.app import create_app

SLACK = {"notice": {"slack": "https://hooks.example.com/x"}}


@pytest.fixture
def api(database_url: str) -> Iterator[Api]:
    settings = Settings(database_url=database_url, mail_domains="example.com, Example.org")
    with TestClient(create_app(settings)) as http, connect(database_url) as db:
        yield Api(http, db, database_url)
    engine_for(database_url).dispose()


def codes(body: dict[str, Any]) -> list[str]:
    return [warning["code"] for warning in body["warnings"]]


def test_missing_channel_is_a_warning(api: Api) -> None:
    job = api.job("payroll", notify="alerts")
    assert job["notify"] == {"to": ["alerts"], "on": ["failure", "recovery", "breach", "missed"]}
    assert codes(job) == ["channel_missing"]
    assert api.http.get("/jobs/name:payroll").json() == job
    api.job("plain")
    assert codes(
        api.http.patch("/jobs/name:plain", json={"notify": {"to": ["alerts", "payroll"]}}).json()
    ) == [
        "channel_missing",
        "channel_missing",
    ]
    channel = api.job("alerts", task=SLACK)
    assert channel["retryPolicy"]["totalSec"] == 86_400
    assert codes(api.http.get("/jobs/name:payroll").json()) == []
    assert codes(api.http.patch("/jobs/name:plain", json={"notify": "alerts"}).json()) == []
    assert [item["name"] for item in api.http.get("/jobs", params={"kind": "notice"}).json()["items"]] == [
        "alerts"
    ]
    assert api.http.post("/jobs/name:alerts/runs").status_code == 202
    assert "notify" not in api.http.patch("/jobs/name:plain", json={"notify": None}).json()


def test_invalid_channel_is_rejected(api: Api) -> None:
    for document, pointer, code in (
        ({"task": SLACK, "notify": "x"}, "#/notify", "notice_channel"),
        ({"task": SLACK, "schedule": "@daily"}, "#/schedule", "notice_channel"),
        ({"task": {"notice": {"email": ["a@example.net"]}}}, "#/task/notice/email", "mail_domain"),
        ({"task": {"notice": {"email": ["a"]}}}, "#/task/notice/email", "mail_address"),
        ({"task": {"notice": {"email": "a..b@example.com"}}}, "#/task/notice/email", "mail_address"),
        ({"task": TASK, "notify": "x" * 6000}, "#/notify/to", "channel_name"),
        ({"task": {"notice": {}}}, "#/task/notice", "notice_target"),
        ({"task": {"notice": {**SLACK["notice"], "json": {}}}}, "#/task/notice/json", "notice_json"),
        ({"task": TASK, "notify": {"to": "x", "on": ["success"]}}, "#/notify/on/0", "literal_error"),
    ):
        body = problem(api.http.post("/jobs", json={"name": "x", **document}), 422, "validation", pointer)
        assert [error["code"] for error in body["errors"]] == [code]
    api.job("mail", task={"notice": {"email": ["a@EXAMPLE.com", "b@example.org"]}})


def test_single_values_and_duplicates_are_accepted(api: Api) -> None:
    assert api.job("mail", task={"notice": {"email": "a@example.com"}})["task"]["notice"]["email"] == [
        "a@example.com"
    ]
    assert api.job("x", notify={"to": ["a", "a"], "on": "failure"})["notify"] == {
        "to": ["a"],
        "on": ["failure"],
    }


def test_address_is_refused_as_a_channel_but_a_stored_one_stays_readable(api: Api) -> None:
    api.job("old", notify="alerts")
    for name, word in (
        ("team@example.com", "email: ADDRESS"),
        ("https://example.com/s3cret", "webhook: URL"),
    ):
        body = problem(
            api.http.patch("/jobs/name:old", json={"notify": name}), 422, "validation", "#/notify/to"
        )
        assert word in body["errors"][0]["fix"]
        assert "s3cret" not in str(body)
    api.rows(
        """UPDATE jobs SET extras = jsonb_set(extras, '{notify,to}', '["team@example.com"]') RETURNING 1"""
    )
    assert api.http.patch("/jobs/name:old", json={"owner": "ann"}).json()["notify"]["to"] == [
        "team@example.com"
    ]


def test_new_event_is_refused_while_a_node_of_the_previous_release_lives(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    feature = features.Feature(name="notify.new", role="node", pointer="#/notify/on", pattern="output")
    monkeypatch.setattr(features, "FEATURES", (feature,))
    report = Jsonb({"node": "beat-1", "features": earlier_releases.FEATURE_NAMES})
    api.rows("UPDATE partitions SET owner = 'beat-1', owner_report = %s RETURNING 1", report)
    notify = {"to": ["alerts"], "on": ["output"]}
    job = {"name": "x", "task": {"http": {"url": "http://127.0.0.1:1/"}}, "notify": notify}
    (error,) = problem(api.http.post("/jobs", json=job), 422, "validation", "#/notify/on")["errors"]
    assert (error["code"], error["fix"]) == ("previous_release", "finish the upgrade")
    assert error["detail"].startswith("node beat-1 runs the previous release")
    api.job("plain", notify="alerts")
    problem(api.http.patch("/jobs/name:plain", json={"notify": notify}), 422, "validation", "#/notify/on")
    apply = {"jobs": [{"job": job}]}
    problem(api.http.post("/jobs/apply", json=apply), 422, "validation", "#/jobs/0/job/notify/on")
    api.rows("UPDATE partitions SET owner_report = %s RETURNING 1", Jsonb(features.node_report("beat-1")))
    api.job("x", notify=notify)
