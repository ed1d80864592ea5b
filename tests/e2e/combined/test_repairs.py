"""The repair of a workflow is the newest outcome of its scheduled time, as a redrive is."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, START, WORKFLOW, Deployment
from tests.e2e.combined.driven_worker import Targets

DAILY = "0 0 * * *"


def fail_once(tocsin: Deployment, schedule: str = DAILY, **fields: Any) -> None:
    tocsin.job("extract", schedule, "fail", task=WORKFLOW, **fields)
    tocsin.at(START)
    tocsin.at(START + MINUTE)


def repair(tocsin: Deployment, behaviour: str, how: str = "continue", at: datetime = START) -> str:
    tocsin.behaviour["extract"] = behaviour
    run = tocsin.repair("extract", at, how)
    tocsin.at(tocsin.clock.now + MINUTE)
    return run


def occurrences(tocsin: Deployment) -> list[tuple[str, str]]:
    span = {"from": START.isoformat(), "to": (START + HOUR).isoformat()}
    return [
        (item["runId"], item["status"])
        for item in tocsin.on("extract", "GET", "/occurrences", **span)["items"]
    ]


def close_reasons(tocsin: Deployment) -> list[Any]:
    tocsin.clock.advance(MINUTE)
    tocsin.notify()
    return [body["closeReasons"] for body in tocsin.messages if body["action"] == "close"]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["continue", "reset", "release 0.2.0"])
def test_chain_of_repairs_is_the_outcome_of_the_time(tocsin: Deployment, how: str) -> None:
    tocsin.job("load", DAILY, after="extract")
    fail_once(tocsin, serviceLevel={"succeedWithin": "1h"})
    failed = repair(tocsin, "fail", how)
    assert f"`tocsin failure retry {failed}`" in tocsin.why("extract", START)["fix"]
    last = repair(tocsin, "hang", how)
    if how == "release 0.2.0":
        tocsin.db.execute("UPDATE runs SET stands_for = NULL")
    assert tocsin.why("extract", START)["code"] == "running"
    assert tocsin.why("load", START)["answer"] == "The run waits: extract has not ended for this period."
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(START + 30 * MINUTE)
    tocsin.at(START + 2 * HOUR)
    assert tocsin.inputs("load") == [{"extract": START}]
    assert tocsin.calls[-1].upstreams[0]["runId"] == last
    assert tocsin.level("extract") == [(1, 0, 0)]
    assert occurrences(tocsin) == [(last, "succeeded")]
    answer = tocsin.why("extract", START)
    assert answer["answer"] == "Succeeded when it was run again at 00:02."
    assert [step["text"] for step in answer["steps"]].count("started again by a repair") == 2


def test_rerun_leaves_the_failure_of_a_scheduled_time_on_the_list(tocsin: Deployment) -> None:
    tocsin.job("load", DAILY, after="extract")
    fail_once(tocsin)
    tocsin.behaviour["extract"] = "succeed"
    run = tocsin.run_id("extract", START)
    tocsin.request("POST", f"/runs/{run}/retry")
    tocsin.at(START + 2 * MINUTE)
    assert [status for _, status in occurrences(tocsin)] == ["failed", "succeeded"]
    for name in ("extract", "load"):
        assert f"`tocsin failure retry {run} --start-over`" in tocsin.why(name, START)["fix"]

    tocsin.request("POST", "/dead-letters/redrive", {"runIds": [run]})
    tocsin.at(START + 3 * MINUTE)
    assert tocsin.statuses("load") == ["succeeded"]


def test_late_repair_recovers_the_breach(tocsin: Deployment) -> None:
    fail_once(tocsin, serviceLevel={"succeedWithin": "30s"})
    repair(tocsin, "hang")
    assert len(tocsin.request("GET", "/breaches", open="true")["items"]) == 1
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(START + HOUR)
    assert [breach["recoveredAt"][:19] for breach in tocsin.breaches("extract")] == ["2027-03-01T01:00:00"]


@pytest.mark.slow
def test_backfill_runs_a_repair_that_release_0_2_0_has_skipped(tocsin: Deployment) -> None:
    tocsin.job("load", "0 1 * * *", after="extract")
    fail_once(tocsin)
    run = tocsin.repair("extract", START)
    Targets.current.subjects[run] = "extract", START.isoformat()  # its row will not have this time
    tocsin.db.execute(
        "DELETE FROM triggers WHERE kind = 'run';"
        "UPDATE runs SET status = 'skipped', finished_at = now(), stands_for = NULL WHERE rerun_of IS NOT NULL"
    )
    assert (
        "`tocsin job run extract --for 2027-03-01T00:00:00Z --again`" in tocsin.why("extract", START)["fix"]
    )
    tocsin.behaviour["extract"] = "succeed"
    tocsin.backfill("extract", START)
    tocsin.at(START + HOUR)
    assert occurrences(tocsin) == [(run, "succeeded")]
    assert tocsin.statuses("load") == ["succeeded"]


def test_backfill_waits_for_the_reset_of_its_live_run(tocsin: Deployment) -> None:
    tocsin.job("extract", DAILY, "hang", task=WORKFLOW)
    tocsin.backfill("extract", START - DAY)
    tocsin.settle()
    repair(tocsin, "succeed", "reset", START - DAY)
    (backfill,) = tocsin.request("GET", "/backfills")["items"]
    assert (backfill["state"], backfill["succeeded"], backfill["failed"]) == ("ended", 1, 0)


@pytest.mark.slow
def test_repair_outlives_the_history(tocsin: Deployment) -> None:
    tocsin.job("load", "0 0 7 * *", after="extract")
    fail_once(tocsin, "0 0 1 * *")
    tocsin.clock.set(START + DAY + HOUR)
    tocsin.retain()
    repair(tocsin, "succeed")
    tocsin.clock.set(START + 6 * DAY)
    tocsin.retain()
    assert tocsin.statuses("extract") == ["succeeded"], "only the repair is left, as the last run"
    tocsin.db.execute("DELETE FROM runs")  # 0.3.0 keeps no last run
    tocsin.settle()
    assert tocsin.inputs("load") == [{"extract": START}]


@pytest.mark.slow
def test_notice_stays_open_until_the_repair_of_the_last_failure_succeeds(tocsin: Deployment) -> None:
    tocsin.channel("alerts")
    tocsin.job("extract", "0,1 0 * * *", "fail", task=WORKFLOW, notify="alerts")
    tocsin.notify()
    tocsin.at(START)
    tocsin.at(START + MINUTE)
    tocsin.notify()
    for behaviour, at in (("fail", START), ("succeed", START), ("hang", START + MINUTE)):
        repair(tocsin, behaviour, at=at)
        assert close_reasons(tocsin) == []
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(START + HOUR)
    assert close_reasons(tocsin) == [{"recovered": 1}]


@pytest.mark.slow
def test_why_names_the_upstream_run_that_is_in_the_way(tocsin: Deployment) -> None:
    def upstream_steps() -> list[tuple[str, str]]:
        steps = tocsin.why("load", START + 2 * MINUTE)["steps"]
        return [(step["text"], step["ref"]) for step in steps if "of extract" in step["text"]]

    tocsin.job("load", "2 0 * * *", after="extract")
    tocsin.job("extract", "0,1 0 * * *", "fail", task=WORKFLOW)
    tocsin.at(START)
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(START + MINUTE)
    tocsin.at(START + 2 * MINUTE)
    assert upstream_steps() == [("the run of 00:00 of extract has failed", tocsin.run_id("extract", START))]
    run = repair(tocsin, "hang")
    assert upstream_steps() == [("the run of 00:00 of extract is active", run)]


@pytest.mark.slow
def test_why_proposes_the_command_that_the_failed_workflow_accepts(tocsin: Deployment) -> None:
    def commands() -> set[str]:
        return {tocsin.why(name, START)["fix"].split("`")[1] for name in ("extract", "load")}

    tocsin.job("load", DAILY, after="extract")
    fail_once(tocsin)
    run = tocsin.run_id("extract", START)
    assert commands() == {f"tocsin failure retry {run}"}
    tocsin.request("POST", "/dead-letters/discard", {"runIds": [run]})
    assert commands() == {f"tocsin workflow reset {run}"}
    run = repair(tocsin, "fail", "reset")
    tocsin.db.execute("DELETE FROM workflow_events")  # as if it had failed before its first event
    assert commands() == {f"tocsin failure retry {run} --start-over"}
    tocsin.behaviour["extract"] = "succeed"
    tocsin.redrive("extract", START)
    tocsin.at(START + HOUR)
    assert tocsin.statuses("load") == ["succeeded"]


def test_why_proposes_no_refused_command_for_a_dismissed_failure(tocsin: Deployment) -> None:
    tocsin.job("extract", DAILY, "fail")
    tocsin.at(START)
    run = tocsin.run_id("extract", START)
    tocsin.request("POST", "/dead-letters/discard", {"runIds": [run]})
    command = "`tocsin job run extract --for 2027-03-01T00:00:00Z --again`"
    assert command in tocsin.why("extract", START)["fix"]
    tocsin.on("extract", "PATCH", body={"schedule": {"cron": "0 5 * * *"}})
    assert command in tocsin.why("extract", START)["fix"]
    tocsin.on("extract", "DELETE")
    assert tocsin.why("extract", START)["fix"] is None
