"""A pause stops what tocsin would start by itself, and loses nothing."""

from __future__ import annotations

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, START, Deployment

DAILY = "0 0 * * *"


def test_wait_for_upstream_jobs_begins_again_at_the_resume(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 0 1 * *", "fail")
    tocsin.job("load", "0 0 1 * *", after={"jobs": ["extract"], "wait": "2h"})
    tocsin.at(START)
    tocsin.on("load", "POST", "/pause")
    tocsin.at(START + 10 * HOUR)
    (cause,) = tocsin.request("GET", f"/runs/{tocsin.run_id('load', START)}/why")["causes"]
    assert cause["until"] is None
    tocsin.on("load", "POST", "/resume")
    tocsin.at(START + 11 * HOUR)
    assert tocsin.statuses("load") == ["scheduled"]
    tocsin.at(START + 12 * HOUR + MINUTE)
    assert tocsin.statuses("load") == ["skipped"]


@pytest.mark.parametrize("concurrency", ["allow", {"max": 2}, {"key": "db", "max": 2}], ids=str)
@pytest.mark.parametrize("has_run", [False, True], ids=["new", "again"])
def test_backfill_is_held_until_the_resume(tocsin: Deployment, concurrency: object, has_run: bool) -> None:
    tocsin.job("sync", "0 * * * *", concurrency=concurrency)
    times = START - 5 * HOUR, START - 2 * HOUR
    if has_run:
        tocsin.backfill("sync", *times)
        tocsin.settle()
    tocsin.has_worker = False
    tocsin.calls.clear()
    backfill = tocsin.backfill("sync", *times, max=2, again="all")["backfillId"]
    tocsin.settle()
    runs, held = tocsin.on("sync", "POST", "/pause")["warnings"]
    assert (runs["detail"], held["fix"]) == (
        "2 runs of sync are held until the job is resumed",
        f"to drop it: tocsin backfill cancel {backfill}",
    )
    tocsin.has_worker = True
    tocsin.settle()
    assert tocsin.calls == []
    assert tocsin.http.post(f"/backfills/{backfill}/resume").json()["fix"].endswith("tocsin job resume sync")
    tocsin.on("sync", "POST", "/resume")
    tocsin.settle()
    view = tocsin.request("GET", f"/backfills/{backfill}")
    assert (len(tocsin.calls), view["state"], view["succeeded"]) == (4, "ended", 4)


def test_backfill_that_a_user_has_paused_is_not_resumed_with_its_job(tocsin: Deployment) -> None:
    tocsin.job("sync", DAILY)
    backfill = tocsin.backfill("sync", START - DAY)["backfillId"]
    tocsin.request("POST", f"/backfills/{backfill}/pause")
    for action in ("pause", "resume"):
        tocsin.on("sync", "POST", f"/{action}")
    tocsin.settle()
    assert tocsin.calls == []


def test_cause_selects_the_held_runs_and_no_begun_one(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 * * * *")
    tocsin.job("load", "0 * * * *", "flaky", after="extract", concurrency="queue")
    tocsin.at(START)
    tocsin.at(START + HOUR)
    tocsin.behaviour["extract"] = "fail"
    tocsin.on("load", "PATCH", body={"schedule": "0,30 * * * *"})
    tocsin.on("extract", "PATCH", body={"schedule": "0,30 * * * *"})
    tocsin.at(START + 1.5 * HOUR)
    tocsin.on("load", "POST", "/pause")
    held = tocsin.request("GET", "/runs", name="load", cause="job_paused")["items"]
    assert [run["reason"] for run in held] == ["upstream", "job_paused"]
    assert tocsin.statuses("load") == ["scheduled"] * 3


@pytest.mark.parametrize("is_paused", [False, True])
def test_postponed_job_runs_only_at_its_new_time(tocsin: Deployment, is_paused: bool) -> None:
    tocsin.job("launch", {"at": START.isoformat()})
    tocsin.has_worker = False
    tocsin.at(START)
    tocsin.on("launch", "PATCH", body={"paused": is_paused})
    tocsin.on("launch", "PATCH", body={"schedule": {"at": (START + HOUR).isoformat()}})
    tocsin.on("launch", "POST", "/resume")
    tocsin.has_worker = True
    tocsin.settle()
    tocsin.at(START + HOUR)
    assert [claim.scheduled_at for claim in tocsin.calls] == [START + HOUR]
    assert tocsin.why("launch", START)["answer"] == "Cancelled: the job was postponed."
