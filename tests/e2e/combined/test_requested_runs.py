"""Table of the rules of a requested run, by the spelling that requests it."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, START, WORKFLOW, Deployment

Spelling = Callable[[Deployment, str, datetime], Any]
SPELLINGS: dict[str, Spelling] = {
    "job run --again": lambda tocsin, name, at: tocsin.run_for(name, at, again=True),
    "backfill": lambda tocsin, name, at: tocsin.backfill(name, at, again="all"),
    "failure retry": Deployment.redrive,
    "run retry --keep-time": lambda tocsin, name, at: tocsin.request(
        "POST", f"/runs/{tocsin.run_id(name, at)}/retry", {"keepTime": True}
    ),
}
EVERY = pytest.mark.parametrize("spelling", SPELLINGS)
DAILY = "0 0 * * *"


def fail_first_time(tocsin: Deployment, then: str, schedule: str = DAILY, **fields: Any) -> None:
    tocsin.job("sync", schedule, "fail", **fields)
    tocsin.at(START)
    tocsin.clock.advance(MINUTE)
    tocsin.behaviour["sync"] = then


def request(tocsin: Deployment, spelling: str, at: datetime = START, name: str = "sync") -> Any:
    response = SPELLINGS[spelling](tocsin, name, at)
    tocsin.settle()
    return response


def called_times(tocsin: Deployment, name: str = "sync") -> list[datetime]:
    return [claim.scheduled_at for claim in tocsin.calls if claim.job_name == name]


def finish(tocsin: Deployment) -> None:
    tocsin.behaviour["sync"] = "succeed"
    tocsin.settle()


@EVERY
@pytest.mark.parametrize("overlap", ["skip", "queue_one", "cancel_running"])
def test_run_waits_for_its_turn(tocsin: Deployment, spelling: str, overlap: str) -> None:
    fail_first_time(tocsin, "hang", concurrency=overlap)
    tocsin.at(START + DAY)
    request(tocsin, spelling)
    assert called_times(tocsin) == [START, START + DAY]
    finish(tocsin)
    assert called_times(tocsin) == [START, START + DAY, START]
    assert not {"skipped", "cancelled"} & set(tocsin.statuses("sync"))


@EVERY
@pytest.mark.parametrize("concurrency", ["skip", "queue_one", {"overlap": "queue", "queueLimit": 1}], ids=str)
def test_no_scheduled_run_is_skipped_behind_it(tocsin: Deployment, spelling: str, concurrency: Any) -> None:
    fail_first_time(tocsin, "hang", "0 * * * *", concurrency=concurrency)
    request(tocsin, spelling)
    for hours in (1, 2, 3):
        tocsin.at(START + hours * HOUR)
    assert called_times(tocsin) == [START, START]
    finish(tocsin)
    assert called_times(tocsin)[2:] == [START + hours * HOUR for hours in (1, 2, 3)]


@EVERY
def test_runs_obey_and_use_the_maximum(tocsin: Deployment, spelling: str) -> None:
    tocsin.job("sync", "0 * * * *", "fail", concurrency={"max": 3})
    times = [START + hours * HOUR for hours in range(4)]
    for at in times:
        tocsin.at(at)
    tocsin.behaviour["sync"] = "hang"
    for at in times:
        tocsin.clock.advance(MINUTE)
        request(tocsin, spelling, at)
    assert called_times(tocsin)[4:] == times[:3]
    finish(tocsin)
    assert called_times(tocsin)[4:] == times


@pytest.mark.parametrize(
    ("spelling", "body"),
    [
        ("job run --again", {"dryRun": False, "version": 2}),
        ("backfill", {"dryRun": False, "version": 2}),
        ("failure retry", {"dryRun": True, "version": 2}),
        ("run retry --keep-time", {"dryRun": True, "version": 2}),
    ],
)
def test_present_task_is_executed_and_only_a_retry_keeps_the_patch(
    tocsin: Deployment, spelling: str, body: dict[str, Any]
) -> None:
    at = START - DAY
    tocsin.job(
        "sync", DAILY, "fail", task={"http": {"url": "http://old.example.com/", "json": {"dryRun": False}}}
    )
    tocsin.run_for("sync", at, task={"http": {"json": {"dryRun": True}}})
    tocsin.settle()
    tocsin.on(
        "sync", "PATCH", body={"task": {"http": {"url": "http://new.example.com/", "json": {"version": 2}}}}
    )
    request(tocsin, spelling, at)
    http = tocsin.calls[-1].task["http"]
    assert (len(tocsin.calls), http["url"], http["json"]) == (2, "http://new.example.com/", body)
    shown = tocsin.request("GET", f"/runs/{tocsin.calls[-1].lease.key}").get("task")
    assert (shown and shown["http"]["url"]) == ("http://new.example.com/" if body["dryRun"] else None)


@pytest.mark.parametrize(
    "task",
    [{"celery": {"name": "shop.sync"}}, {"http": {"url": "http://sync.example.com/", "body": "text"}}],
    ids=["other kind", "other body"],
)
def test_patch_that_no_longer_fits_fails_the_run(tocsin: Deployment, task: dict[str, Any]) -> None:
    tocsin.job("sync", DAILY, "fail")
    run = tocsin.run_for("sync", START - DAY, task={"http": {"json": {"dryRun": True}}})
    tocsin.settle()
    tocsin.on("sync", "PATCH", body={"task": task})
    request(tocsin, "failure retry", START - DAY)
    run = tocsin.request("GET", f"/runs/{run['runId']}")
    assert (len(tocsin.calls), run["reason"]) == (1, "bad_task")
    assert run["error"].startswith("the changes of this run do not fit")


@EVERY
def test_upstream_values_of_the_time_are_read_again(tocsin: Deployment, spelling: str) -> None:
    tocsin.job("extract", DAILY, "fail")
    fail_first_time(tocsin, "succeed", after={"jobs": ["extract"], "when": "ended"})
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(START + DAY)
    request(tocsin, "failure retry", name="extract")
    request(tocsin, spelling)
    assert tocsin.inputs("sync") == [{"extract": None}, {"extract": START + DAY}, {"extract": START}]


@pytest.mark.parametrize("spelling", [name for name in SPELLINGS if "--keep-time" not in name])
@pytest.mark.parametrize("task", [{}, {"task": WORKFLOW}], ids=["http", "workflow"])
def test_run_is_the_newest_outcome_of_its_time(
    tocsin: Deployment, spelling: str, task: dict[str, Any]
) -> None:
    tocsin.channel("alerts")
    tocsin.job("load", DAILY, after="sync")
    fail_first_time(tocsin, "succeed", serviceLevel={"succeedWithin": "1h"}, notify="alerts", **task)
    tocsin.notify()
    assert tocsin.open_causes()
    request(tocsin, spelling)
    tocsin.at(START + 2 * HOUR)
    tocsin.notify()
    assert called_times(tocsin, "load") == [START]
    assert (tocsin.why("sync", START)["code"], tocsin.level("sync")) == ("on_time", [(1, 0, 0)])
    assert (tocsin.open_causes(), tocsin.request("GET", "/dead-letters")["count"]) == (set(), 0)


def test_retry_with_the_kept_time_names_the_command_that_repairs(tocsin: Deployment) -> None:
    fail_first_time(tocsin, "succeed")
    (warning,) = request(tocsin, "run retry --keep-time")["warnings"]
    assert warning["fix"].endswith("tocsin job run sync --for 2027-03-01T00:00:00Z --again")
    assert tocsin.why("sync", START)["code"] == "failed"


@pytest.mark.parametrize(
    ("spelling", "schedule"), [("job run --again", DAILY), ("job run --again", None), ("backfill", DAILY)]
)
@pytest.mark.parametrize("task", [{}, {"task": WORKFLOW}], ids=["http", "workflow"])
def test_time_older_than_the_history_runs_and_is_shown(
    tocsin: Deployment, spelling: str, schedule: str | None, task: dict[str, Any]
) -> None:
    at, text = START - 45 * DAY, "2027-01-15T00:00:00.000000Z"
    tocsin.job("sync", schedule, "fail", **task)
    request(tocsin, spelling, at)
    assert [run["keptTime"] for run in tocsin.request("GET", "/dead-letters")["items"]] == [text]
    assert tocsin.why("sync", at)["code"] == "failed"
    assert tocsin.http.post("/jobs/name:sync/runs", json={"nominalTime": text}).json()["code"] == "run_exists"
    tocsin.clock.advance(MINUTE)
    tocsin.behaviour["sync"] = "succeed"
    request(tocsin, spelling, at)
    assert (called_times(tocsin), tocsin.why("sync", at)["code"]) == ([at, at], "on_time")
    assert {run["keptTime"] for run in tocsin.on("sync", "GET", "/runs")["items"]} == {text}
    assert len(tocsin.request("GET", "/backfills")["items"]) == (2 if spelling == "backfill" else 0)


def test_success_is_repeated_with_another_idempotency_key(tocsin: Deployment) -> None:
    tocsin.job("sync", DAILY)
    tocsin.at(START)
    request(tocsin, "job run --again")
    assert [claim.repeats for claim in tocsin.calls] == [0, 1]


def test_live_run_is_not_started_again(tocsin: Deployment) -> None:
    tocsin.job("sync", DAILY, "hang")
    tocsin.at(START)
    response = tocsin.http.post(
        "/jobs/name:sync/runs", json={"nominalTime": START.isoformat(), "again": True}
    )
    assert (response.status_code, response.json()["code"]) == (409, "run_not_final")


def test_time_that_has_run_early_is_not_announced(tocsin: Deployment) -> None:
    tocsin.job("sync", DAILY)
    tocsin.run_for("sync", START + DAY)
    assert tocsin.on("sync", "GET")["nextRunAt"] == "2027-03-01T00:00:00.000000Z"
    tocsin.at(START)
    assert tocsin.on("sync", "GET")["nextRunAt"] == "2027-03-03T00:00:00.000000Z"
    assert tocsin.why("sync", START)["nextTime"] == "2027-03-03T00:00:00.000000Z"
