"""Each kind of wait keeps its cause through a retry, a second wait and later edits."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from tests.e2e.combined.deployment import HOUR, MINUTE, SECOND, START, Deployment
from tests.e2e.combined.driven_worker import RETRY_DELAY

ONE, TWO = START + HOUR, START + 2 * HOUR
KEY = {"key": "db", "max": 1}


def _upstream(tocsin: Deployment) -> dict[str, Any]:
    tocsin.job("other", "0 1 * * *", "hang")
    return {"after": "other"}


def _limit(tocsin: Deployment) -> dict[str, Any]:
    tocsin.job("other", "0 1 * * *", "hang", concurrency=KEY)
    return {"concurrency": KEY}


# Fields of the job, what holds its run at TWO, and what ends that.
Step = Callable[[Deployment], Any]
WAITS: dict[str, tuple[Step, Step, Step]] = {
    "upstream": (_upstream, Deployment.settle, lambda tocsin: tocsin.behaviour.update(other="succeed")),
    "limit": (_limit, Deployment.settle, lambda tocsin: tocsin.behaviour.update(other="succeed")),
    "overlap": (
        lambda _: {"concurrency": "queue"},
        lambda tocsin: (
            tocsin.on("sync", "POST", "/runs", {"nominalTime": ONE.isoformat()}),
            tocsin.settle(),
        ),
        lambda tocsin: (tocsin.behaviour.update(sync="succeed"), tocsin.work()),
    ),
    "maintenance": (
        lambda _: {},
        lambda tocsin: tocsin.set_maintenance(True),
        lambda tocsin: tocsin.set_maintenance(False),
    ),
    "late_node": (lambda _: {}, lambda _: None, lambda _: None),
}


@pytest.mark.slow
@pytest.mark.parametrize("code", WAITS)
@pytest.mark.parametrize(("for_worker", "is_largest"), [(MINUTE, True), (HOUR, False)])
def test_longest_wait_is_named_after_a_retry(
    tocsin: Deployment, code: str, for_worker: timedelta, is_largest: bool
) -> None:
    fields, hold, release = WAITS[code]
    tocsin.job("sync", "0 2 * * *", "hang", **fields(tocsin))
    tocsin.clock.set(ONE)
    hold(tocsin)
    if code != "late_node":
        tocsin.at(TWO)
    tocsin.clock.set(TWO + 10 * MINUTE)
    tocsin.has_worker = False
    release(tocsin)
    tocsin.settle()
    tocsin.has_worker, tocsin.behaviour["sync"] = True, "flaky"
    tocsin.at(tocsin.clock.now + for_worker)
    tocsin.at(tocsin.clock.now + RETRY_DELAY + SECOND)
    answer, run = tocsin.why("sync", TWO), tocsin.request("GET", f"/runs/{tocsin.run_id('sync', TWO)}")
    assert (run["status"], run["attempt"]) == ("succeeded", 2)
    assert answer["code"] == (code if is_largest else "late_worker")
    assert run["delay"]["cause"] == answer["code"].removeprefix("late_")
    waits = [step["text"].split()[1] for step in answer["steps"] if step["text"].startswith("waited")]
    assert waits == ["10m", "1m" if is_largest else "1h"]


def test_wait_for_a_permit_is_not_blamed_on_the_upstream_job(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 1 * * *")
    tocsin.job("sync", "0 2 * * *", after="extract", **_limit(tocsin))
    tocsin.at(ONE)
    tocsin.at(TWO)
    tocsin.behaviour["other"] = "succeed"
    tocsin.at(TWO + MINUTE)
    assert (
        tocsin.why("sync", TWO)["answer"]
        == "Ran 1m late: it waited 1m for a permit of the job's concurrency limit."
    )


def test_node_that_was_down_is_not_blamed_on_the_upstream_job(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *", **_upstream(tocsin))
    tocsin.at(ONE)
    tocsin.at(TWO)
    tocsin.clock.set(TWO + MINUTE)
    tocsin.behaviour["other"] = "succeed"
    tocsin.work()
    tocsin.at(TWO + HOUR)
    assert tocsin.why("sync", TWO)["code"] == "late_node"


def test_only_the_upstream_jobs_that_lack_something_are_named(tocsin: Deployment) -> None:
    for name in ("succeed", "hang", "fail"):
        tocsin.job(name, "0 2 * * *", name)
    tocsin.job("sync", "0 2 * * *", after=["succeed", "hang", "fail", "absent"])
    tocsin.at(TWO)
    causes = tocsin.request("GET", f"/runs/{tocsin.run_id('sync', TWO)}/why")["causes"]
    assert [(cause["detail"].removeprefix("The run waits: "), cause["fix"]) for cause in causes] == [
        (
            "fail failed for this period.",
            "Run what is missing: `tocsin job run fail --for 2027-03-01T02:00:00Z --again`.",
        ),
        ("absent does not exist.", "Create the job absent with a schedule, or remove it from `after`."),
        ("hang has not ended for this period.", "See its runs: `tocsin run list hang`."),
    ]


def test_jitter_does_not_count_as_delay_even_after_its_removal(tocsin: Deployment) -> None:
    tocsin.job("sync", {"cron": "0 2 * * *", "jitter": "1h"})
    ((fire_at,),) = tocsin.db.execute("SELECT fire_at FROM triggers")
    tocsin.clock.set(TWO + (fire_at - TWO) / 2)
    assert tocsin.why("sync", TWO)["code"] == "not_due_yet"
    tocsin.at(fire_at)
    tocsin.on("sync", "PATCH", body={"schedule": {"jitter": "0s"}})
    assert tocsin.why("sync", TWO)["code"] == "on_time"
    assert tocsin.request("GET", f"/runs/{tocsin.run_id('sync', TWO)}")["latenessSec"] < 1


@pytest.mark.parametrize("overlap", ["allow", "skip"])
def test_time_that_a_shorter_jitter_releases_is_on_time(tocsin: Deployment, overlap: str) -> None:
    tocsin.job("sync", {"cron": "0 2 * * *", "jitter": "1h"}, concurrency=overlap)
    ((fire_at,),) = tocsin.db.execute("SELECT fire_at FROM triggers")
    tocsin.clock.set(TWO + (fire_at - TWO) / 2)
    tocsin.on("sync", "PATCH", body={"schedule": {"jitter": "0s"}})
    tocsin.settle()
    assert tocsin.why("sync", TWO)["code"] == "on_time"
    assert tocsin.request("GET", f"/runs/{tocsin.run_id('sync', TWO)}")["latenessSec"] < 1


def test_missed_time_keeps_the_policy_and_the_cause_of_that_time(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 1-3 * * *", catchUp={"mode": "none", "window": "1m"})
    tocsin.clock.set(ONE + MINUTE)
    tocsin.set_maintenance(True)
    tocsin.clock.set(TWO + 30 * MINUTE)
    tocsin.set_maintenance(False)
    tocsin.settle()
    tocsin.on("sync", "PATCH", body={"catchUp": {"mode": "all"}})
    policy = "and the job did not catch up every time (catchUp: none)."
    assert [tocsin.why("sync", at)["answer"] for at in (ONE, TWO)] == [
        f"Missed: no node fired it for 1h30m, {policy}",
        f"Missed: maintenance was on until 02:30, {policy}",
    ]


def test_replaced_running_run_reports_the_replacement(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 1,2 * * *", "hang", concurrency="cancel_running")
    tocsin.at(ONE)
    tocsin.at(TWO)
    run = tocsin.request("GET", f"/runs/{tocsin.run_id('sync', ONE)}")
    assert (run["status"], run["reason"], run["error"]) == (
        "cancelled",
        "replaced",
        "replaced by a newer run of the job",
    )
    assert tocsin.why("sync", ONE)["code"] == "replaced"


def test_queue_one_gets_no_advice_about_a_limit_it_lacks(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 0-2 * * *", "hang", concurrency="queue_one")
    for time in (START, ONE, TWO):
        tocsin.at(time)
    assert tocsin.why("sync", TWO)["fix"].startswith("Set `concurrency.overlap` to `queue`")


def test_deleted_job_is_found_by_its_name(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *")
    tocsin.on("sync", "DELETE")
    assert tocsin.why("sync", TWO)["code"] == "deleted"


@pytest.mark.slow
def test_job_that_was_created_again_knows_the_runs_of_the_deleted_one(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 1,2 * * *")
    tocsin.job("sync", "0 2 * * *", after="extract")
    tocsin.at(ONE)
    tocsin.at(ONE + MINUTE)
    tocsin.on("extract", "DELETE", force="true")
    tocsin.at(TWO + MINUTE)
    tocsin.job("extract", "0 1,2 * * *")
    assert [tocsin.why("extract", at)["code"] for at in (ONE, TWO)] == ["on_time", "before_start"]
    assert "tocsin job run extract --for 2027-03-01T02:00:00Z --again" in tocsin.why("sync", TWO)["fix"]
    assert tocsin.backfill("extract", ONE, TWO)["outcomes"] == {"unknown": 1, "never": 1}
    tocsin.at(TWO + 2 * MINUTE)
    assert tocsin.inputs("sync") == [{"extract": TWO}]


def test_fix_covers_all_failed_times_of_the_period(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 1,2 * * *", "fail")
    tocsin.job("sync", "0 2 * * *", after="extract")
    tocsin.at(ONE)
    tocsin.at(TWO)
    assert (
        "--from 2027-03-01T01:00:00Z --to 2027-03-01T02:00:00Z --again failed"
        in tocsin.why("sync", TWO)["fix"]
    )


def test_replaced_retry_is_not_called_missed(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 1,2 * * *", "flaky", concurrency="cancel_running")
    tocsin.at(ONE)
    tocsin.at(TWO)
    assert tocsin.why("sync", ONE)["code"] == "replaced"


def test_steps_of_a_retried_failure_are_in_order(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 1 * * *", "fail", retryPolicy={"maxAttempts": 1})
    tocsin.at(ONE)
    tocsin.at(ONE + MINUTE)
    tocsin.serve("sync", "succeed")
    tocsin.redrive("sync", ONE)
    tocsin.settle()
    texts = [step["text"].partition(":")[0] for step in tocsin.why("sync", ONE)["steps"]]
    assert texts[-4:] == ["attempt 1 failed", "failed", "started again by a retry", "succeeded"]
