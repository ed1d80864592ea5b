"""Runs that wait: pause, deletion, "start now", rates, and the overlap policy `skip` after an outage."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, SECOND, START, WORKFLOW, Deployment
from tests.e2e.combined.driven_worker import RETRY_DELAY, change_results
from tests.e2e.combined.test_live_edits import HOURLY, ONCE, hours
from tocsin.store.attempts import reaping
from tocsin.store.triggers import overlap_firing

KEY = {"key": "partner", "max": 1}


def called_hours(tocsin: Deployment, name: str = "a") -> list[int]:
    return [call.scheduled_at.hour for call in tocsin.calls if call.job_name == name]


def warnings_of(response) -> dict[str, str]:
    return {warning["code"]: warning["detail"] for warning in response["warnings"]}


def start_now(tocsin: Deployment, name: str):
    return tocsin.http.post(f"/runs/{tocsin.run_id(name, START)}/start-now")


@pytest.mark.parametrize("concurrency", ["allow", "skip", "queue", KEY])
def test_pause_holds_unbegun_runs_until_the_resume(tocsin: Deployment, concurrency) -> None:
    tocsin.job("a", HOURLY, concurrency=concurrency, serviceLevel={"startWithin": "3h"})
    tocsin.has_worker = False
    hours(tocsin, 3)
    paused = tocsin.on("a", "POST", "/pause")
    assert warnings_of(paused) == {"runs_held": "3 runs of a are held until the job is resumed"}
    tocsin.has_worker, tocsin.available = True, 0
    tocsin.at(START + 7 * HOUR)
    tocsin.on("a", "POST", "/runs")
    tocsin.at(START + 7 * HOUR + MINUTE)
    assert called_hours(tocsin) == [7]
    run = tocsin.request("GET", f"/runs/{tocsin.run_id('a', START)}")
    assert (run["status"], run["reason"], run["nextAttemptAt"]) == ("scheduled", "job_paused", None)
    assert start_now(tocsin, "a").json()["fix"] == "resume it first: tocsin job resume a"

    tocsin.on("a", "POST", "/resume")
    tocsin.settle()
    assert called_hours(tocsin) == [7, 0, 1, 2]
    assert tocsin.why("a", START)["code"] == "paused"
    assert tocsin.breaches("a") == []


@pytest.mark.slow
def test_held_run_outlives_the_retention_and_a_resume_by_the_previous_release(tocsin: Deployment) -> None:
    tocsin.job("a", ONCE)
    tocsin.has_worker = False
    tocsin.at(START)
    tocsin.on("a", "PATCH", body={"paused": True})
    tocsin.has_worker = True
    tocsin.at(START + 5 * DAY)
    tocsin.retain()
    for is_paused, calls in ((True, []), (False, [0])):
        tocsin.db.execute("UPDATE jobs SET paused = %s", (is_paused,))
        reaping.release_stuck(tocsin.db, tocsin.loop.epochs)
        tocsin.settle()
        assert called_hours(tocsin) == calls


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", ["allow", "queue"])
def test_trigger_that_a_pause_could_not_lock_sends_no_held_run(tocsin: Deployment, concurrency) -> None:
    tocsin.job("a", ONCE, concurrency=concurrency)
    tocsin.has_worker = False
    tocsin.at(START)
    for action in ("pause", "resume"):
        tocsin.on("a", "POST", f"/{action}")
    with tocsin.db.transaction():
        assert tocsin.db.execute("SELECT FROM triggers WHERE kind = 'run' FOR UPDATE").rowcount == 1
        tocsin.on("a", "POST", "/pause")
    tocsin.has_worker = True
    tocsin.at(START + MINUTE)
    assert tocsin.statuses("a") == ["scheduled"]


def test_pause_holds_a_run_whose_upstream_job_ends(tocsin: Deployment) -> None:
    tocsin.job("up", ONCE, "flaky")
    tocsin.job("a", ONCE, after="up")
    tocsin.at(START)
    tocsin.on("a", "POST", "/pause")
    assert start_now(tocsin, "a").status_code == 409
    tocsin.at(START + 3 * HOUR)
    assert called_hours(tocsin) == []
    tocsin.on("a", "POST", "/resume")
    tocsin.settle()
    assert tocsin.inputs("a") == [{"up": START}]


def test_resume_warns_about_a_lost_only_time_until_it_has_run(tocsin: Deployment) -> None:
    tocsin.job("a", {"at": START.isoformat()}, paused=True)
    tocsin.at(START + MINUTE)
    assert "time_passed_in_pause" in warnings_of(tocsin.on("a", "POST", "/resume"))
    tocsin.backfill("a", START)
    tocsin.settle()
    assert called_hours(tocsin) == [0]
    assert "time_passed_in_pause" not in warnings_of(tocsin.on("a", "GET"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "body", "concurrency"),
    [("/jobs/apply", {"remove": ["a"]}, "queue"), ("/jobs/batch", {"action": "delete", "jobs": ["a"]}, KEY)],
)
def test_deletion_cancels_unbegun_runs_and_leaves_the_others_in_reach(
    tocsin: Deployment, path, body, concurrency
) -> None:
    job_path = f"/jobs/{tocsin.job('a', HOURLY, 'hang', concurrency=concurrency)['jobId']}"
    hours(tocsin, 3)
    running = tocsin.run_id("a", START)
    response = tocsin.request("POST", path, body)
    assert warnings_of(response) == {"runs_continue": f"1 run of a is still running: {running}"}
    assert len(tocsin.request("GET", "/runs", name="a")["items"]) == 3
    assert tocsin.request("GET", "/runs/summary", name="a", by="status")["count"] == 3
    assert [run["runId"] for run in tocsin.request("GET", "/runs", name="a", status="running")["items"]] == [
        running
    ]
    tocsin.request("DELETE", job_path if concurrency == KEY else "/jobs/name:a", runs="cancel")
    tocsin.settle()
    reasons = [run["reason"] for run in tocsin.request("GET", f"{job_path}/runs")["items"]]
    assert (reasons, called_hours(tocsin)) == (["job_deleted", "job_deleted", "cancelled"], [0])


def test_start_now_sends_the_planned_attempt_once(tocsin: Deployment) -> None:
    tocsin.job("a", ONCE, "flaky")
    tocsin.at(START)
    assert start_now(tocsin, "a").status_code == 202
    tocsin.settle()
    assert tocsin.statuses("a") == ["succeeded"]
    assert start_now(tocsin, "a").json()["code"] == "cannot_start_now"
    tocsin.at(START + 2 * RETRY_DELAY)
    assert [call.lease.attempt for call in tocsin.calls] == [1, 2]


def test_start_now_names_missing_upstream_jobs_and_passes_on_the_others(tocsin: Deployment) -> None:
    tocsin.job("good", ONCE)
    tocsin.job("bad", ONCE, "fail")
    tocsin.job("a", ONCE, after=["good", "bad"])
    tocsin.at(START)
    warnings = warnings_of(start_now(tocsin, "a").json())
    assert warnings == {"upstream_missing": "the run starts although bad failed for this period"}
    tocsin.settle()
    assert tocsin.inputs("a") == [{"good": START, "bad": None}]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{}, KEY])
def test_retries_count_towards_a_rate(tocsin: Deployment, limit) -> None:
    tocsin.job("a", "0,1 0 1 3 *", "flaky", concurrency={"perMinute": 1, **limit})
    tocsin.at(START + 30 * SECOND)
    start_now(tocsin, "a")
    counts = []
    for seconds in (80, 100, 150, 170):
        tocsin.at(START + seconds * SECOND)
        counts.append(len(tocsin.calls))
    assert counts == [1, 2, 2, 3]
    assert [(call.scheduled_at.minute, call.lease.attempt) for call in tocsin.calls] == [
        (0, 1),
        (0, 2),
        (1, 1),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("patch", "attempts", "status"),
    [
        ({"concurrency": {"perMinute": None, "overlap": "skip"}}, [1, 2], "succeeded"),
        ({"retryPolicy": {"total": "30s"}}, [1], "failed"),
    ],
)
def test_retry_that_waits_for_a_rate_follows_edits(tocsin: Deployment, patch, attempts, status) -> None:
    tocsin.job("a", ONCE, "flaky", concurrency={"perMinute": 1})
    tocsin.at(START)
    run = start_now(tocsin, "a").json()["runId"]
    tocsin.settle()
    assert tocsin.request("GET", f"/runs/{run}/why")["causes"][0]["code"] == "rate"
    tocsin.on("a", "PATCH", body=patch)
    tocsin.at(START + 2 * MINUTE)
    assert ([call.lease.attempt for call in tocsin.calls], tocsin.statuses("a")) == (attempts, [status])


@pytest.mark.slow
@pytest.mark.parametrize("absent", ["worker", "node"])
@pytest.mark.parametrize(("mode", "expected"), [("all", [0, 1, 2]), ("latest", [2]), ("none", [])])
def test_catch_up_decides_under_skip(tocsin: Deployment, caplog, absent, mode, expected) -> None:
    tocsin.job("a", HOURLY, concurrency="skip", catchUp=mode)
    tocsin.has_worker = False
    if absent == "worker":
        hours(tocsin, 3)
        tocsin.available = 0
    tocsin.has_worker = True
    tocsin.at(START + 2 * HOUR + MINUTE)
    assert called_hours(tocsin) == expected
    assert "result_discarded" not in caplog.text


def end_run(tocsin: Deployment, after: timedelta) -> None:
    """End the hanging run of job `a` after this time; the node has not yet sent the next one."""
    tocsin.at(tocsin.clock.now + after)
    tocsin.behaviour["a"] = "succeed"
    tocsin.work()
    tocsin.behaviour["a"] = "hang"


@pytest.mark.slow
@pytest.mark.parametrize(("duration", "expected"), [(2.4, [0, 3, 6, 9, 23]), (0.3, [*range(10), 24])])
def test_skip_runs_only_the_missed_times_that_it_would_have_run(
    tocsin: Deployment, duration, expected
) -> None:
    """The period is a second, and 1.2 s pass between two runs. No time joins the backlog."""
    schedule = {"every": "1s", "start": START.isoformat(), "anchor": START.isoformat()}
    tocsin.job("a", schedule, "hang", concurrency="skip", catchUp="all")
    tocsin.at(START + 9.55 * SECOND)
    for _ in expected[:-1]:
        end_run(tocsin, duration * SECOND)
        tocsin.at(tocsin.clock.now + (1.2 if len(tocsin.calls) < len(expected) - 1 else 0.9) * SECOND)
    assert [call.scheduled_at.second for call in tocsin.calls] == expected
    assert "waiting" not in tocsin.statuses("a")
    assert tocsin.why("a", START + 10 * SECOND)["code"] == "overlap"


@pytest.mark.slow
def test_skip_catches_up_as_many_times_as_its_max_allows(tocsin: Deployment) -> None:
    tocsin.job("a", HOURLY, "hang", concurrency={"overlap": "skip", "max": 2}, catchUp="all")
    tocsin.at(START + 4 * HOUR + MINUTE)
    end_run(tocsin, 150 * MINUTE)
    tocsin.settle()
    assert called_hours(tocsin) == [0, 1, 3, 4]


@pytest.mark.slow
def test_skip_loses_no_time_in_an_outage_between_two_late_runs(tocsin: Deployment) -> None:
    tocsin.job("a", HOURLY, "hang", concurrency="skip", catchUp="all")
    tocsin.at(START + 2 * HOUR + MINUTE)
    end_run(tocsin, 50 * MINUTE)
    tocsin.behaviour["a"] = "succeed"
    tocsin.at(START + 4 * HOUR + MINUTE)
    assert called_hours(tocsin) == [0, 1, 2, 3, 4]


@pytest.mark.slow
def test_late_runs_over_the_limit_are_notified(tocsin: Deployment, monkeypatch) -> None:
    monkeypatch.setattr(overlap_firing, "MAX_LATE_RUNS", 2)
    tocsin.channel("alerts")
    tocsin.job("a", HOURLY, concurrency="skip", catchUp="all", notify="alerts")
    tocsin.has_worker = False
    tocsin.notify()
    hours(tocsin, 4)
    tocsin.notify()
    assert tocsin.statuses("a") == ["queued", "skipped", "waiting", "waiting"]
    assert tocsin.open_causes() == {"missed"}


@pytest.mark.slow
def test_repair_under_a_limit_waits_like_a_new_run(tocsin: Deployment) -> None:
    tocsin.job("a", HOURLY, "fail", task=WORKFLOW, concurrency=KEY)
    tocsin.at(START)
    tocsin.behaviour["a"] = "hang"
    tocsin.at(START + HOUR)
    tocsin.at(START + HOUR + MINUTE)
    tocsin.repair("a", START)
    tocsin.settle()
    assert tocsin.statuses("a") == ["failed", "running", "waiting"]


def test_deferred_result_does_not_lengthen_the_run(
    tocsin: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    tocsin.job("sync", "0 * * * *", "hang", concurrency="skip")
    tocsin.at(START)
    assert tocsin.calls[0].next_run_in == pytest.approx(3600, abs=1)
    tocsin.behaviour["sync"] = "succeed"
    change_results(monkeypatch, lambda _: {"deferred_ms": 2000})
    tocsin.at(START + timedelta(seconds=5))
    assert tocsin.on("sync", "GET", "/runs")["items"][0]["durationSec"] == pytest.approx(3, abs=0.01)
