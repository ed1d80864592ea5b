"""`after` together with backfills, shifts, pauses, retention, repairs and overlap policies."""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, START, Deployment
from tocsin.store.dependencies import states, waits

TWO, THREE = START + 2 * HOUR, START + 3 * HOUR


@pytest.mark.slow
def test_daily_run_waits_for_all_hours_of_a_backfill(tocsin: Deployment) -> None:
    tocsin.job("load", "0 3 * * *", after="extract")
    tocsin.at(THREE + MINUTE)
    tocsin.job("extract", "0 * * * *")
    tocsin.backfill("extract", THREE - 23 * HOUR, THREE, max=1)
    tocsin.at(THREE + 2 * MINUTE)
    assert [call.job_name for call in tocsin.calls] == ["extract"] * 24 + ["load"]
    assert tocsin.inputs("load") == [{"extract": THREE}]


@pytest.mark.slow
@pytest.mark.parametrize("when", ["success", "ended"])
def test_old_run_does_not_cover_times_without_a_record(tocsin: Deployment, when: str) -> None:
    tocsin.job("load", "0 3 * * *", after={"jobs": "extract", "when": when})
    tocsin.clock.set(THREE + MINUTE)
    tocsin.job("extract", "0 * * * *")
    tocsin.backfill("extract", THREE - 30 * HOUR)
    tocsin.at(THREE + 2 * MINUTE)
    answer = tocsin.why("load", THREE)
    assert answer["answer"] == "The run waits: extract has not run for this period."
    assert (
        answer["fix"] == "Run what is missing: `tocsin job run extract --for 2027-03-01T03:00:00Z --again`."
    )


@pytest.mark.slow
def test_manual_run_before_a_missed_time_is_the_last_outcome(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2 * * *", catchUp="none")
    tocsin.run_for("extract", TWO - DAY)
    tocsin.settle()
    tocsin.at(THREE + MINUTE)
    tocsin.job("load", "0 * * * *", after={"jobs": "extract", "when": "ended"})
    tocsin.at(THREE + HOUR)
    assert tocsin.inputs("load") == [{"extract": TWO - DAY}]


def test_runs_of_a_replaced_schedule_count(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2 * * *")
    tocsin.job("load", "0 3 * * *", after="extract")
    tocsin.at(TWO)
    tocsin.at(TWO + 30 * MINUTE)
    tocsin.on("extract", "PATCH", body={"schedule": {"cron": "15 2 * * *"}})
    tocsin.at(THREE)
    assert tocsin.inputs("load") == [{"extract": TWO}]


@pytest.mark.slow
@pytest.mark.parametrize(("shift", "day"), [("next", 2), (None, 0)])
def test_moved_time_is_awaited_and_a_dropped_one_is_not(
    tocsin: Deployment, shift: str | None, day: int
) -> None:
    tocsin.job("extract", {"cron": "0 2 1,2 * *", "except": {"dates": ["2027-03-02"], "shift": shift}})
    tocsin.job("load", "0 3 2 * *", after={"jobs": "extract", "wait": "48h"})
    for time in (TWO, THREE + DAY, TWO + 2 * DAY):
        tocsin.at(time)
    assert tocsin.inputs("load") == [{"extract": TWO + day * DAY}]


@pytest.mark.slow
def test_last_outcome_outlives_the_history(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2 1 * *")
    tocsin.job("load", "0 3 9,10 * *", after="extract")
    tocsin.at(TWO)
    for day in (8, 9):
        tocsin.clock.set(TWO + day * DAY)
        tocsin.retain()
        tocsin.db.execute("DELETE FROM runs WHERE scheduled_at = %s", (TWO,))  # 0.3.0 keeps no last run
        tocsin.at(THREE + day * DAY)
    assert tocsin.statuses("extract") == []
    assert tocsin.inputs("load") == [{"extract": TWO}] * 2


@pytest.mark.slow
def test_backfill_of_a_time_before_the_history_counts(tocsin: Deployment) -> None:
    february = TWO - 28 * DAY
    tocsin.job("extract", "0 2 1 2 *", "fail")
    tocsin.job("load", "0 3 1,9 * *", after="extract")
    tocsin.backfill("extract", february)
    tocsin.at(THREE)
    assert (tocsin.why("extract", february)["code"], tocsin.inputs("load")) == ("failed", [])
    tocsin.behaviour["extract"] = "succeed"
    assert tocsin.backfill("extract", february, again="failed")["outcomes"] == {"failed": 1}
    tocsin.at(THREE + MINUTE)
    assert tocsin.backfill("extract", february)["total"] == 0
    tocsin.at(THREE + 2 * MINUTE)
    assert tocsin.statuses("extract") == ["succeeded"]
    tocsin.clock.set(TWO + 8 * DAY)
    tocsin.retain()
    tocsin.at(THREE + 8 * DAY)
    assert tocsin.inputs("load") == [{"extract": february}] * 2


@pytest.mark.slow
@pytest.mark.parametrize("change", ["pause", "delete", "create again"])
def test_success_counts_regardless_of_changes_to_its_job(tocsin: Deployment, change: str) -> None:
    tocsin.job("extract", "0 2 * * *")
    tocsin.job("load", "0 3 * * *", after={"jobs": "extract", "wait": "1h"})
    tocsin.at(TWO)
    tocsin.at(TWO + MINUTE)
    if change == "pause":
        tocsin.on("extract", "POST", "/pause")
    else:
        tocsin.on("extract", "DELETE", force="true")
    if change == "create again":
        tocsin.job("extract", "0 2 * * *")
    for time in (THREE, TWO + DAY, THREE + DAY, THREE + DAY + 2 * HOUR):
        tocsin.at(time)
    assert tocsin.statuses("load") == ["succeeded", "succeeded" if change == "create again" else "skipped"]
    if change == "pause":
        assert tocsin.why("load", THREE + DAY)["answer"] == "Skipped: it waited too long: extract is paused."


def test_live_run_of_a_paused_job_is_awaited(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2 * * *", "hang")
    tocsin.job("load", "0 3 * * *", after={"jobs": "extract", "when": "ended"})
    tocsin.at(TWO)
    tocsin.on("extract", "POST", "/pause")
    tocsin.at(THREE)
    assert tocsin.statuses("load") == ["scheduled"]
    tocsin.behaviour["extract"] = "fail"
    tocsin.at(THREE + MINUTE)
    assert tocsin.statuses("load") == ["succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize("repair", ["redrive", "retry"])
def test_repeated_run_gets_the_output_that_it_lacked(tocsin: Deployment, repair: str) -> None:
    tocsin.at(THREE + MINUTE)
    tocsin.job("extract", "0 2 * * *", "fail")
    tocsin.job("load", "0 3 * * *", "fail", after="extract")
    tocsin.backfill("extract", TWO)
    tocsin.settle()
    (time,) = tocsin.on("load", "POST", "/backfills", {"from": THREE.isoformat()}, dryRun="true")["times"]
    assert time["missingUpstream"] == ["extract failed for this period"]
    tocsin.backfill("load", THREE)
    tocsin.settle()
    tocsin.behaviour["extract"] = "succeed"
    tocsin.redrive("extract", TWO)
    tocsin.settle()
    if repair == "redrive":
        tocsin.redrive("load", THREE)
    else:
        tocsin.request("POST", f"/runs/{tocsin.run_id('load', THREE)}/retry")
    tocsin.settle()
    assert tocsin.inputs("load") == [{"extract": None}, {"extract": TWO}]


@pytest.mark.parametrize(("after", "inputs"), [({"jobs": ["extract"]}, {"extract": TWO}), (None, {})])
def test_corrected_name_releases_the_waiting_run(tocsin: Deployment, after: Any, inputs: Any) -> None:
    tocsin.job("extract", "0 2 * * *")
    tocsin.job("load", "0 3 * * *", after="extrcat")
    tocsin.at(TWO)
    tocsin.at(THREE)
    tocsin.on("load", "PATCH", body={"after": after})
    tocsin.settle()
    assert tocsin.inputs("load") == [inputs]


def test_manual_run_counts_only_for_a_time_of_the_schedule(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 1,2 * * *", catchUp={"mode": "none", "window": "1m"})
    tocsin.job("load", "0 3 * * *", after="extract")
    tocsin.at(THREE)
    for time in (TWO + MINUTE, TWO):
        assert tocsin.inputs("load") == []
        tocsin.on("extract", "POST", "/runs", {"nominalTime": time.isoformat()})
        tocsin.at(tocsin.clock.now + MINUTE)
    assert tocsin.inputs("load") == [{"extract": TWO}]


def test_backfill_repairs_the_part_of_a_gap_that_is_in_the_period(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2,4 * * *", catchUp={"mode": "none", "window": "1m"})
    tocsin.job("load", "0 3 * * *", after="extract")
    tocsin.at(THREE + 2 * HOUR)
    tocsin.backfill("extract", TWO)
    tocsin.at(THREE + 3 * HOUR)
    assert tocsin.inputs("load") == [{"extract": TWO}]


def test_older_run_waits_instead_of_cancelling_the_newer_one(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 2,3 * * *", "fail")
    tocsin.job("load", "0 2,3 * * *", "hang", after="extract", concurrency="cancel_running")
    tocsin.at(TWO)
    tocsin.behaviour["extract"] = "succeed"
    tocsin.at(THREE)
    tocsin.redrive("extract", TWO)
    tocsin.at(THREE + MINUTE)
    assert tocsin.statuses("load") == ["waiting", "running"]
    tocsin.behaviour["load"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("load") == ["succeeded", "succeeded"]


def test_of_runs_that_are_released_together_skip_keeps_the_newest(tocsin: Deployment) -> None:
    tocsin.job("extract", "0 1 * * *", "hang")
    tocsin.job("load", "0 1-3 * * *", after="extract", concurrency="skip")
    for hour in (1, 2, 3):
        tocsin.at(START + hour * HOUR)
    tocsin.behaviour["extract"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("load") == ["skipped", "skipped", "succeeded"]


@pytest.mark.slow
def test_runs_that_need_a_repair_are_read_rarely_and_together(
    tocsin: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    tocsin.job("extract", "* * * * *", paused=True)
    tocsin.job("load", "* * * * *", after="extract", catchUp={"mode": "all"})
    tocsin.at(START)
    reads: list[int] = []
    read = states.read
    monkeypatch.setattr(
        states, "read", lambda *arguments: reads.append(len(arguments[-1])) or read(*arguments)
    )
    tocsin.clock.advance(waits.MAX_PAUSE * 1.5)
    for _ in range(3):
        tocsin.node()
    assert reads == [60]


@pytest.mark.slow
def test_teams_take_turns(tocsin: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    tocsin.job("load", "* * * * *", after="extract", catchUp={"mode": "all"})
    tocsin.at(START)
    tocsin.db.execute("UPDATE upstream_waits SET look_at = NULL")
    tocsin.db.execute("UPDATE upstream_waits SET namespace = 'small' WHERE scheduled_at = %s", (START,))
    monkeypatch.setattr(waits, "MAX_WAITS", 2)
    examined = waits.open_waits(tocsin.db, list(tocsin.loop.epochs))
    assert {wait.namespace for wait in examined} == {"default", "small"}


@pytest.mark.gate
@pytest.mark.ci_cases("redrive-succeeded")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("repair", "status"), [("none", "scheduled"), ("redrive", "succeeded"), ("backfill", "succeeded")]
)
def test_failure_older_than_the_history_counts_until_it_is_repaired(
    tocsin: Deployment, repair, status
) -> None:
    tocsin.job("import", "0 0 1,3,6,12 3 *", "fail")
    tocsin.job("close", "0 0 12 * *", after="import")
    tocsin.at(START)
    tocsin.behaviour["import"] = "succeed"
    for day in (2, 5, 10, 11):
        tocsin.at(START + day * DAY)
        tocsin.retain()
        if (day, repair) == (2, "redrive"):
            tocsin.redrive("import", START)
        elif (day, repair) == (5, "backfill"):
            tocsin.backfill("import", START, again="failed")
        tocsin.settle()
    assert (tocsin.statuses("import"), tocsin.statuses("close")) == (["succeeded"], [status])
