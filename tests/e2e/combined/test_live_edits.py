"""What live runs, pending times and repairs take from an edit of their job."""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, SECOND, START, WORKFLOW, Deployment
from tocsin_tasks.execution.outcome import Poll

HOURLY = "0 * * * *"
ONCE = {"cron": "0 0 1 3 *"}


def hours(tocsin: Deployment, count: int) -> None:
    for hour in range(count):
        tocsin.at(START + hour * HOUR)


def edit(tocsin: Deployment, name: str, **patch: Any) -> Any:
    response = tocsin.on(name, "PATCH", body=patch)
    tocsin.settle()
    return response


def running(tocsin: Deployment, name: str) -> int:
    return tocsin.statuses(name).count("running")


def end_one(tocsin: Deployment, name: str) -> None:
    """Let the running attempts succeed, and the next ones hang."""
    tocsin.behaviour[name] = "succeed"
    tocsin.work()
    tocsin.behaviour[name] = "hang"
    tocsin.settle()


@pytest.mark.parametrize("mode", ["none", "latest"])
def test_jitter_is_not_lateness(tocsin: Deployment, mode: str) -> None:
    schedule = {"cron": "0,1 0 * * *", "jitterSec": 3600}
    tocsin.job("a", schedule, catchUp={"mode": mode, "window": "10s"})
    tocsin.at(START + HOUR + 5 * SECOND)
    tocsin.at(START + HOUR + MINUTE)
    assert tocsin.statuses("a") == ["succeeded"] * 2
    tocsin.at(START + DAY + 2 * HOUR)
    assert len(tocsin.statuses("a")) == {"none": 2, "latest": 3}[mode]


@pytest.mark.parametrize("end", ["2030-01-01", START.isoformat()])
def test_edit_keeps_the_time_that_waits_for_its_jitter(tocsin: Deployment, end: str) -> None:
    tocsin.job("a", {"cron": "0 0 * * *", "jitterSec": 3600})
    tocsin.clock.set(START)
    edit(tocsin, "a", schedule={"end": end})
    tocsin.at(START + HOUR)
    assert tocsin.statuses("a") == ["succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("minutes", "overlap"), [("0", "allow"), ("0", "queue"), ("0,1", "allow"), ("0,1", "queue")]
)
def test_shorter_jitter_releases_the_times_that_wait(tocsin: Deployment, minutes: str, overlap: str) -> None:
    schedule = {"cron": f"{minutes} 0 * * *", "jitterSec": 3600}
    tocsin.job("a", schedule, catchUp={"mode": "none", "window": "10s"}, concurrency=overlap)
    waiting_count = len(minutes.split(","))
    tocsin.clock.set(START + 30 * MINUTE)
    edit(tocsin, "a", schedule={"jitterSec": 0})
    assert tocsin.statuses("a") == ["succeeded"] * waiting_count

    tocsin.at(START + DAY + 30 * MINUTE)  # the former jitter no longer excuses a late node
    assert len(tocsin.statuses("a")) == waiting_count


@pytest.mark.slow
@pytest.mark.parametrize(
    "policy", ["skip", "queue_one", "cancel_running", {"overlap": "queue", "queueLimit": 1}]
)
def test_repairs_wait_for_their_turn(tocsin: Deployment, policy: Any) -> None:
    tocsin.job("a", HOURLY, "fail", concurrency=policy)
    hours(tocsin, 4)
    tocsin.behaviour["a"] = "hang"
    tocsin.request("POST", "/dead-letters/redrive", {"filter": {"job": "name:a"}, "expect": 4})
    tocsin.settle()
    tocsin.at(START + 4 * HOUR)
    assert tocsin.statuses("a") == ["running", *["waiting"] * 4]
    tocsin.behaviour["a"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("a") == ["succeeded"] * 5


@pytest.mark.parametrize(
    ("policy", "second", "fields"),
    [("skip", "skipped", {}), ("queue_one", "waiting", {}), ("queue_one", "waiting", {"task": WORKFLOW})],
)
def test_added_policy_counts_the_active_run(
    tocsin: Deployment, policy: str, second: str, fields: Any
) -> None:
    tocsin.job("a", HOURLY, "hang", concurrency="allow", **fields)
    hours(tocsin, 1)
    edit(tocsin, "a", concurrency=policy)
    tocsin.at(START + HOUR)
    assert tocsin.statuses("a") == ["running", second]
    end_one(tocsin, "a")
    assert running(tocsin, "a") == (second == "waiting")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "active"),
    [
        ("queue", "allow", 4),
        ("queue", {"max": 3}, 3),
        ({"key": "db", "max": 1}, {"key": None, "overlap": "queue"}, 1),
        ({"key": "db", "max": 1}, {"key": None, "overlap": "allow"}, 4),
    ],
)
def test_waiting_runs_follow_the_new_limit(tocsin: Deployment, before: Any, after: Any, active: int) -> None:
    tocsin.job("a", HOURLY, "hang", concurrency=before)
    hours(tocsin, 4)
    edit(tocsin, "a", concurrency=after)
    assert running(tocsin, "a") == active
    tocsin.behaviour["a"] = "succeed"
    tocsin.settle()
    assert (tocsin.statuses("a"), len(tocsin.calls)) == (["succeeded"] * 4, 4)


@pytest.mark.slow
def test_added_policy_counts_the_runs_that_wait_for_upstream_jobs(tocsin: Deployment) -> None:
    tocsin.job("up", "0 0 * * *", "hang")
    tocsin.job("a", HOURLY, "hang", after="up")
    hours(tocsin, 4)
    edit(tocsin, "a", concurrency="queue")
    tocsin.behaviour["up"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("a") == ["running", "waiting", "waiting", "waiting"]


def test_cancel_ends_a_workflow_that_waits_for_upstream_jobs(tocsin: Deployment) -> None:
    tocsin.job("up", ONCE, "hang")
    tocsin.job("a", ONCE, task=WORKFLOW, after="up")
    tocsin.at(START)
    tocsin.request("POST", f"/runs/{tocsin.run_id('a', START)}/cancel")
    assert tocsin.statuses("a") == ["cancelled"]


def test_corrected_pool_moves_the_queued_run(tocsin: Deployment) -> None:
    tocsin.job("a", ONCE, pool="nobody")
    hours(tocsin, 1)
    assert tocsin.statuses("a") == ["queued"]
    edit(tocsin, "a", pool="default", tier="critical")
    assert tocsin.db.execute("SELECT status, attempt, tier FROM runs").fetchall() == [
        ("succeeded", 1, "critical")
    ]


def test_lowered_attempts_allow_no_further_call(tocsin: Deployment) -> None:
    tocsin.job("a", ONCE, "flaky")
    hours(tocsin, 1)
    edit(tocsin, "a", retryPolicy={"maxAttempts": 1})
    tocsin.at(START + 3 * HOUR)
    run = tocsin.request("GET", f"/runs/{tocsin.run_id('a', START)}")
    assert (run["status"], run["attempt"], run["httpStatus"], len(run["attempts"])) == ("failed", 1, 500, 1)
    assert (len(tocsin.calls), run["unresolved"]) == (1, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "change"),
    [
        (WORKFLOW, {"workflow": None, "http": {"url": "http://new.example.com/"}}),
        (
            {"http": {"url": "http://old.example.com/", "completion": "poll"}},
            {"http": {"url": "http://new.example.com/"}},
        ),
    ],
    ids=["workflow", "poll"],
)
@pytest.mark.parametrize("is_running", [True, False])
def test_begun_attempt_keeps_its_task_and_the_next_one_does_not(
    tocsin: Deployment, task: Any, change: Any, is_running: bool
) -> None:
    tocsin.job("a", ONCE, "hang", task=task)
    hours(tocsin, 1)
    if is_running:
        edit(tocsin, "a", task=change)
    tocsin.behaviour["a"] = Poll(url="http://old.example.com/state", delay=HOUR) if "http" in task else HOUR
    tocsin.work()
    edit(tocsin, "a", task=change)
    edit(tocsin, "a", task={"http": {"url": "http://newest.example.com/"}})
    tocsin.behaviour["a"] = "fail"
    tocsin.at(START + 2 * HOUR)
    tocsin.redrive("a", START)
    tocsin.settle()
    first, continued, repeated = (claim.task for claim in tocsin.calls)
    assert (continued, repeated["http"]["url"]) == (first, "http://newest.example.com/")
    assert tocsin.db.execute("SELECT task_kind FROM runs").fetchall() == [("http",)]


def test_workflow_is_not_continued_as_another_kind(tocsin: Deployment) -> None:
    tocsin.job("a", ONCE, "fail", task=WORKFLOW)
    hours(tocsin, 1)
    edit(tocsin, "a", task={"workflow": None, "http": {"url": "http://new.example.com/"}})
    response = tocsin.http.post(f"/workflows/{tocsin.run_id('a', START)}/reset", json={})
    assert (response.status_code, response.json()["code"]) == (409, "no_reset_point")


def on_third(shift: str, *closed: int, hour: int = 9) -> dict[str, Any]:
    return {
        "cron": f"0 {hour} 3 * *",
        "except": {"dates": [f"2027-03-{day:02}" for day in closed], "shift": shift},
    }


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["patch", "apply"])
@pytest.mark.parametrize(
    ("before", "day", "after", "codes"),
    [
        (on_third("previous", 3), 2, on_third("previous", 3, 20), []),
        (on_third("previous", 3), 2, on_third("previous", 3, hour=8), []),
        (on_third("previous", 3), 2, on_third("previous", 20), ["shifted_day_repeats"]),
        (on_third("previous", 3), 2, on_third("next", 3), ["shifted_day_repeats"]),
        (on_third("next", 20), 3, on_third("next", 3), ["shifted_day_repeats"]),
        (on_third("next", 3), 3, on_third("next", 3, 4), []),
        (on_third("next", 3), 3, on_third("next", 20), ["shifted_day_lost"]),
        (on_third("next", 3), 3, on_third("previous", 3), ["shifted_day_lost"]),
    ],
)
def test_edit_warns_of_a_shifted_day_that_it_doubles_or_loses(
    tocsin: Deployment, writer: str, before: Any, day: int, after: Any, codes: list[str]
) -> None:
    job = tocsin.job("a", before, catchUp="all")
    tocsin.at(START + (day - 1) * DAY + 12 * HOUR)
    document = {"name": "a", "task": job["task"], "schedule": after}
    response = edit(tocsin, "a", schedule=after) if writer == "patch" else tocsin.apply(document)
    assert [item["code"] for item in response["warnings"] if "shift" in item["code"]] == codes
