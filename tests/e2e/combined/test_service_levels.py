"""Every scheduled time counts once, by its outcome, whoever ran it."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, SECOND, START, WORKFLOW, Deployment
from tocsin.store.service_levels import checks
from tocsin.store.shards import connect
from tocsin.store.triggers import firing

TWO = START + 2 * HOUR
LEVEL = {"succeedWithin": "3h"}
DEADLINE = TWO + 3 * HOUR
DROPS = {"mode": "none", "window": "1m"}


def causes(tocsin: Deployment) -> list[tuple[str, int]]:
    return [(breach["cause"], breach["count"]) for breach in tocsin.breaches("sync")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "breaches"),
    [
        ("fail", "fail", [("http_status", 1)]),
        ("fail", "succeed", []),
        ("succeed", "fail", []),
        ("succeed", "hang", []),
    ],
)
def test_time_that_a_backfill_repeats_counts_once(
    tocsin: Deployment, first: str, second: str, breaches: Any
) -> None:
    tocsin.job("sync", "0 2 * * *", first, serviceLevel=LEVEL)
    tocsin.at(TWO)
    tocsin.behaviour["sync"] = second
    tocsin.backfill("sync", TWO, again="all")
    tocsin.at(TWO + HOUR)
    tocsin.at(DEADLINE + MINUTE)
    assert (tocsin.level("sync"), causes(tocsin)) == ([(1, len(breaches), 0)], breaches)


def test_missed_times_have_separate_deadlines(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 0-2 * * *", serviceLevel=LEVEL, catchUp=DROPS)
    tocsin.at(START + 3 * HOUR + MINUTE)
    assert causes(tocsin) == [("missed", 1)]
    tocsin.on("sync", "PATCH", body={"schedule": {"cron": "0 12 * * *"}})
    tocsin.on("sync", "POST", "/runs", {"nominalTime": TWO.isoformat()})
    tocsin.at(START + 4 * HOUR + MINUTE)
    tocsin.at(DEADLINE + MINUTE)
    assert (tocsin.level("sync"), causes(tocsin)) == ([(3, 2, 0)], [("missed", 2)])
    for hour in (0, 1):
        assert tocsin.breaches("sync")[0]["recoveredAt"] is None
        tocsin.on("sync", "POST", "/runs", {"nominalTime": (START + hour * HOUR).isoformat()})
        tocsin.at(DEADLINE + (hour + 1) * 2 * HOUR)
    assert datetime.fromisoformat(tocsin.breaches("sync")[0]["recoveredAt"]) > DEADLINE + 3 * HOUR


def test_long_outage_is_one_breach(tocsin: Deployment) -> None:
    tocsin.job("sync", "* 0,1 * * *", serviceLevel=LEVEL, catchUp=DROPS)
    tocsin.at(DEADLINE)
    assert (tocsin.level("sync"), causes(tocsin)) == ([(120, 120, 0)], [("missed", 120)])


def test_run_that_was_started_ahead_counts(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *", "fail", serviceLevel=LEVEL)
    for time in (TWO, TWO + MINUTE):
        tocsin.on("sync", "POST", "/runs", {"nominalTime": time.isoformat()})
    tocsin.at(TWO)
    tocsin.at(DEADLINE + HOUR)
    assert tocsin.level("sync") == [(1, 1, 0)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schedule", "breaches"),
    [
        ({"at": "2027-03-01T02:00:00Z"}, [("http_status", 1)]),
        ({"at": "2027-03-01T01:59:00Z"}, [("http_status", 1)]),
        ({"cron": "59 1 * * *", "start": "2027-03-01T01:00:00Z"}, [("http_status", 1)]),
        ({"cron": "0 1 * * *", "start": "2027-03-01T01:00:00Z"}, []),  # outside the catch-up window
        ({"cron": "55-59 1 * * *", "start": "2027-03-01T01:00:00Z"}, []),
    ],
)
def test_first_time_counts_if_it_passed_just_before_the_creation(
    tocsin: Deployment, schedule: Any, breaches: Any
) -> None:
    tocsin.at(TWO)
    tocsin.job("sync", schedule, "fail", serviceLevel=LEVEL)
    tocsin.at(TWO)
    tocsin.at(DEADLINE + MINUTE)
    assert causes(tocsin) == breaches


def test_deadline_that_passed_before_the_creation_does_not_count(tocsin: Deployment) -> None:
    tocsin.at(TWO + 5 * MINUTE)
    tocsin.job("sync", {"at": TWO.isoformat()}, serviceLevel={"startWithin": "1m", **LEVEL})
    tocsin.at(TWO + 5 * MINUTE)
    tocsin.at(DEADLINE + MINUTE)
    assert (tocsin.level("sync"), causes(tocsin)) == ([(1, 0, 0)], [])


def test_backfilled_times_of_a_pause_stay_excused(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 1,2 * * *", serviceLevel=LEVEL, paused=True)
    tocsin.at(DEADLINE + HOUR)
    tocsin.backfill("sync", TWO)
    tocsin.at(DEADLINE + 2 * HOUR)
    tocsin.on("sync", "POST", "/resume")
    tocsin.settle()
    assert tocsin.level("sync") == [(0, 0, 2)]


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{}, {"task": WORKFLOW}], ids=["http", "workflow"])
def test_held_run_stays_excused_when_it_is_cancelled(tocsin: Deployment, fields: Any) -> None:
    tocsin.job("sync", "0 2 * * *", serviceLevel=LEVEL, pool="nobody", **fields)
    tocsin.at(TWO + SECOND)
    tocsin.on("sync", "POST", "/pause")
    tocsin.at(TWO + HOUR)
    tocsin.request("POST", f"/runs/{tocsin.run_id('sync', TWO)}/cancel")
    tocsin.at(DEADLINE + MINUTE)
    assert (tocsin.statuses("sync"), tocsin.level("sync")) == (["cancelled"], [(0, 0, 1)])


@pytest.mark.parametrize("fields", [{}, {"task": WORKFLOW}], ids=["http", "workflow"])
@pytest.mark.parametrize(("hours", "breaches"), [(1, 0), (4, 1)], ids=["in_time", "late"])
def test_cancelled_time_reaches_its_start_level_when_it_runs_again(
    tocsin: Deployment, fields: Any, hours: int, breaches: int
) -> None:
    tocsin.job("sync", "0 2 * * *", serviceLevel={"startWithin": "3h"}, **fields)
    tocsin.has_worker = False
    tocsin.at(TWO + SECOND)
    run = tocsin.run_id("sync", TWO)
    tocsin.request("POST", f"/workflows/{run}/terminate" if fields else f"/runs/{run}/cancel")
    tocsin.has_worker = True
    tocsin.at(TWO + hours * HOUR)
    tocsin.run_for("sync", TWO, again=True)
    tocsin.settle()
    tocsin.at(DEADLINE + 2 * HOUR)
    assert tocsin.level("sync") == [(1, breaches, 0)]
    recoveries = [datetime.fromisoformat(breach["recoveredAt"]) for breach in tocsin.breaches("sync")]
    assert [time.replace(microsecond=0) for time in recoveries] == [TWO + hours * HOUR] * breaches


def maintain(tocsin: Deployment, begin: datetime, end: datetime) -> None:
    for time, on in ((begin, True), (end, False)):
        tocsin.clock.set(time)
        tocsin.set_maintenance(on)
        tocsin.settle()


def test_earlier_maintenance_still_excuses(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *", "hang", serviceLevel=LEVEL)
    maintain(tocsin, TWO - MINUTE, TWO + HOUR)
    maintain(tocsin, TWO + 2 * HOUR, TWO + 2 * HOUR + MINUTE)
    tocsin.at(DEADLINE + MINUTE)
    assert tocsin.level("sync") == [(0, 0, 1)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("behaviour", "level"), [("flaky", (0, 0, 1)), ("hang", (1, 1, 0)), ("fail", (1, 1, 0))]
)
def test_maintenance_excuses_only_runs_that_it_can_delay(
    tocsin: Deployment, behaviour: str, level: Any
) -> None:
    tocsin.job("sync", "0 2 * * *", behaviour, serviceLevel=LEVEL)
    tocsin.at(TWO)
    maintain(tocsin, TWO + MINUTE, DEADLINE + MINUTE)
    assert tocsin.level("sync") == [level]


def test_maintenance_excuses_a_redrive_that_was_cancelled_unsent(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *", "fail", serviceLevel=LEVEL)
    tocsin.at(TWO)
    tocsin.clock.set(TWO + MINUTE)
    tocsin.set_maintenance(True)
    tocsin.redrive("sync", TWO)
    tocsin.at(TWO + HOUR)
    tocsin.request("POST", f"/runs/{tocsin.run_id('sync', TWO)}/cancel")
    tocsin.set_maintenance(False)
    tocsin.at(DEADLINE + MINUTE)
    assert tocsin.level("sync") == [(0, 0, 1)]


def test_maintenance_is_not_blamed_on_an_overlap_policy_that_an_edit_removes(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 2 * * *", concurrency="queue")
    tocsin.at(TWO - 2 * HOUR)
    tocsin.set_maintenance(True)
    tocsin.run_for("sync", TWO - 24 * HOUR, again=True)
    tocsin.at(TWO - HOUR)
    tocsin.on("sync", "PATCH", body={"concurrency": "allow"})
    tocsin.set_maintenance(False)
    tocsin.settle()
    assert tocsin.why("sync", TWO - 24 * HOUR)["code"] == "maintenance"


def test_retry_is_not_blamed_on_the_node(tocsin: Deployment) -> None:
    tocsin.job("sync", {"cron": "0 2 * * *", "jitter": "1m"}, "flaky", serviceLevel={"succeedWithin": "1h"})
    tocsin.at(TWO + MINUTE)
    tocsin.at(TWO + 3 * HOUR)
    assert causes(tocsin) == [("running", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [False, True])
def test_time_that_is_shifted_into_the_past_is_reported(tocsin: Deployment, is_new: bool) -> None:
    schedule = {"cron": "0 2 1 * *", "except": {"dates": ["2027-03-01"], "shift": "previous"}}
    job = tocsin.job("sync", schedule if is_new else "0 2 1 * *", serviceLevel=LEVEL)
    job = job if is_new else tocsin.on("sync", "PATCH", body={"schedule": schedule})
    command = "tocsin job run sync --for 2027-02-28T02:00:00Z --again"
    assert [warning["fix"] for warning in job["warnings"]] == [f"run it now if it is needed: {command}"]
    tocsin.at(TWO)
    tocsin.at(DEADLINE + MINUTE)
    answer = tocsin.why("sync", TWO)
    assert (answer["code"], answer["fix"]) == ("missed", f"Run this time: `{command}`.")
    assert causes(tocsin) == [("missed", 1)]
    tocsin.backfill("sync", TWO - DAY)
    tocsin.at(DEADLINE + HOUR)
    assert tocsin.why("sync", TWO)["code"] == "shifted"
    assert tocsin.breaches("sync")[0]["recoveredAt"] is not None


def test_apply_warns_of_a_time_that_is_shifted_into_the_past(tocsin: Deployment) -> None:
    schedule = {"cron": "0 2 1 * *", "except": {"dates": ["2027-03-01"], "shift": "previous"}}
    job = {"name": "payroll", "schedule": schedule, "task": {"http": {"url": "http://pay.example.com/"}}}
    (warning,) = tocsin.request("POST", "/jobs/apply", {"jobs": [{"job": job}]})["warnings"]
    assert warning["fix"].endswith("tocsin job run payroll --for 2027-02-28T02:00:00Z --again")


def test_timely_shift_does_not_count_as_missed(tocsin: Deployment) -> None:
    schedule = {"cron": "0 2 2 * *", "except": {"dates": ["2027-03-02"], "shift": "previous"}}
    assert tocsin.job("sync", schedule, serviceLevel=LEVEL)["warnings"] == []
    for time in (TWO, DEADLINE + MINUTE):
        tocsin.at(time)
    assert tocsin.on("sync", "GET")["warnings"] == []
    tocsin.at(DEADLINE + DAY + MINUTE)
    assert (tocsin.level("sync"), tocsin.why("sync", TWO + DAY)["code"]) == ([(1, 0, 1)], "shifted")


@pytest.mark.parametrize("schedule", [{"at": START.isoformat()}, "0 0 * * *"], ids=["once", "daily"])
def test_time_that_is_fired_during_a_check_breaches_at_its_deadline(
    tocsin: Deployment, monkeypatch: pytest.MonkeyPatch, schedule: Any
) -> None:
    """The node fires the time after the check has read the clock, and before it reads the job."""
    tocsin.has_worker = False
    tocsin.clock.set(START - 2 * SECOND)
    tocsin.job("sync", schedule, serviceLevel={"startWithin": "10s"})
    tocsin.clock.set(START - SECOND / 10)
    read = checks.named_rows

    def fire_then_read(*arguments: Any) -> Any:
        if arguments[1] != checks.sql.LOCK:
            return read(*arguments)
        tocsin.clock.set(START + SECOND / 10)
        with connect(tocsin.settings.database_url) as node:
            assert firing.fire(node, tocsin.plans, tocsin.loop.epochs, limit=100).due
        return read(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(checks, "named_rows", fire_then_read)
        tocsin.levels.run_round()
    assert tocsin.statuses("sync") == ["queued"]
    tocsin.at(START + 9 * SECOND)
    assert tocsin.breaches("sync") == []
    tocsin.at(START + 11 * SECOND)
    assert len(tocsin.breaches("sync")) == 1


def test_time_that_an_edit_adds_to_an_excluded_day_is_checked(tocsin: Deployment) -> None:
    schedule = {"cron": "0 6,18 * * *", "except": {"dates": [str(START.date())]}}
    tocsin.job("sync", schedule, serviceLevel={"startWithin": "10s"})
    for hours in (6, 7):
        tocsin.at(START + hours * HOUR)
    tocsin.on("sync", "PATCH", body={"schedule": {"cron": "0 6,18 * * *", "except": None}})
    for hours in (18, 19):
        tocsin.at(START + hours * HOUR)
    assert tocsin.level("sync")[0][:2] == (1, 0)
