"""Limits, tiers and overlap policies while queued runs cannot begin."""

from __future__ import annotations

import pytest

from tests.e2e.combined.deployment import HOUR, MINUTE, SECOND, START, WORKFLOW
from tests.e2e.combined.test_live_edits import HOURLY, ONCE, edit, end_one, hours
from tests.e2e.combined.test_waiting_runs import KEY, called_hours
from tocsin.model.status import NOT_CONNECTED
from tocsin_tasks.execution.outcome import Resume

RATE = {"key": "partner", "perMinute": 2}


def start_runs(tocsin, name, count):
    for _ in range(count):
        tocsin.clock.advance(SECOND)
        tocsin.on(name, "POST", "/runs")
    tocsin.settle()


def calls_after(tocsin, *spans):
    """Return the number of calls after each of these spans."""
    counts = []
    for span in spans:
        tocsin.at(tocsin.clock.now + span)
        counts.append(len(tocsin.calls))
    return counts


@pytest.mark.parametrize("fields", [{}, {"task": WORKFLOW}])
def test_rate_counts_from_the_start_of_an_attempt(tocsin, fields):
    tocsin.job("a", None, concurrency=RATE, **fields)
    tocsin.has_worker = False
    start_runs(tocsin, "a", 5)
    assert calls_after(tocsin, 2 * MINUTE, 2 * MINUTE) == [0, 0]
    tocsin.has_worker = True
    assert calls_after(tocsin, SECOND, 59 * SECOND, 2 * SECOND, MINUTE + SECOND) == [2, 2, 4, 5]


def test_rate_counts_a_late_retry_from_its_start(tocsin):
    tocsin.job("a", None, "flaky", concurrency=RATE)
    start_runs(tocsin, "a", 2)
    tocsin.has_worker = False
    tocsin.at(START + 2 * HOUR)
    tocsin.at(START + 3 * HOUR)
    start_runs(tocsin, "a", 2)
    tocsin.has_worker = True
    assert calls_after(tocsin, SECOND, 59 * SECOND, 2 * SECOND) == [4, 4, 6]


def test_rate_counts_a_retry_that_the_circuit_breaker_has_returned_from_its_call(tocsin):
    tocsin.job("a", None, "flaky", concurrency={"perMinute": 1})
    start_runs(tocsin, "a", 1)
    tocsin.behaviour["a"] = Resume(error=f"a.example.com {NOT_CONNECTED}", delay=10 * SECOND, begun=False)
    tocsin.at(START + 3 * HOUR)
    tocsin.behaviour["a"] = "succeed"
    start_runs(tocsin, "a", 1)
    assert calls_after(tocsin, 10 * SECOND, 59 * SECOND, 2 * SECOND) == [3, 3, 4]


def test_rate_counts_starts_that_no_node_has_seen_at_their_times(tocsin):
    tocsin.job("a", None, concurrency=RATE)
    start_runs(tocsin, "a", 2)
    tocsin.clock.advance(MINUTE)
    start_runs(tocsin, "a", 3)
    assert len(tocsin.calls) == 4


def test_rate_counts_the_start_of_a_run_that_is_repeated(tocsin):
    tocsin.job("a", ONCE, "fail", concurrency={"perMinute": 1})
    tocsin.at(START)
    tocsin.redrive("a", START)
    assert calls_after(tocsin, 30 * SECOND, 31 * SECOND) == [1, 2]


def test_cancelled_run_returns_its_part_of_the_rate(tocsin):
    tocsin.job("a", ONCE, concurrency={"perMinute": 1})
    tocsin.has_worker = False
    tocsin.at(START)
    start_runs(tocsin, "a", 1)
    tocsin.request("POST", f"/runs/{tocsin.run_id('a', START)}/cancel")
    tocsin.has_worker = True
    assert calls_after(tocsin, SECOND) == [1]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("allow", {"perMinute": 1}),
        ("allow", {"overlap": "queue"}),
        ("allow", {"overlap": "queue", "queueLimit": 1}),
        ("allow", {"overlap": "queue_one"}),
        ({"max": 3}, {"max": 1}),
        (KEY | {"max": 3}, {"max": 1}),
        (KEY | {"max": 3}, {"key": "other", "max": 1}),
        (KEY | {"max": 3}, {"perMinute": 1}),
    ],
)
def test_stricter_limit_applies_to_queued_runs(tocsin, old, new):
    tocsin.job("a", HOURLY, "hang", concurrency=old)
    tocsin.has_worker = False
    hours(tocsin, 3)
    assert tocsin.statuses("a") == ["queued"] * 3
    edit(tocsin, "a", concurrency=new)
    tocsin.has_worker = True
    tocsin.settle()
    assert called_hours(tocsin) == [0]
    tocsin.behaviour["a"] = "succeed"
    assert calls_after(tocsin, 2 * MINUTE, 2 * MINUTE)[-1] == 3
    assert called_hours(tocsin) == [0, 1, 2]


@pytest.mark.parametrize("new", [{"max": 1}, {"key": "other", "max": 1}, {"key": None, "max": 1}])
@pytest.mark.parametrize("fields", [{}, {"task": WORKFLOW}])
def test_stricter_limit_applies_to_runs_that_got_their_permits_in_maintenance(tocsin, new, fields):
    tocsin.job("a", HOURLY, "hang", concurrency=KEY | {"max": 2}, **fields)
    hours(tocsin, 4)
    tocsin.set_maintenance(True)
    end_one(tocsin, "a")
    assert tocsin.statuses("a") == ["succeeded", "succeeded", "scheduled", "scheduled"]
    edit(tocsin, "a", concurrency=new)
    tocsin.set_maintenance(False)
    tocsin.settle()
    assert tocsin.statuses("a") == ["succeeded", "succeeded", "running", "waiting"]
    assert tocsin.db.execute("""SELECT FROM runs WHERE account @> '[{"wait": "team_limit"}]'""").rowcount == 0
    end_one(tocsin, "a")
    assert called_hours(tocsin) == [0, 1, 2, 3]


def test_new_limit_applies_to_runs_that_changed_their_pool_in_maintenance(tocsin):
    tocsin.job("a", HOURLY, "hang", concurrency="allow", pool="nobody", catchUp="all")
    hours(tocsin, 2)
    tocsin.set_maintenance(True)
    edit(tocsin, "a", pool="default")
    edit(tocsin, "a", concurrency=KEY | {"overlap": "queue"})
    tocsin.set_maintenance(False)
    tocsin.settle()
    assert tocsin.statuses("a") == ["running", "waiting"]


@pytest.mark.parametrize("limit", [KEY, {"key": "partner", "perMinute": 1}])
@pytest.mark.parametrize("fields", [{}, {"task": WORKFLOW}])
def test_unbegun_run_gives_its_permit_to_a_higher_tier(tocsin, limit, fields):
    tocsin.job("bulk", None, tier="batch", concurrency=limit, **fields)
    tocsin.job("urgent", None, tier="critical", concurrency=limit)
    tocsin.has_worker = False
    start_runs(tocsin, "bulk", 2)
    start_runs(tocsin, "urgent", 1)
    assert (tocsin.statuses("urgent"), "queued" in tocsin.statuses("bulk")) == (["queued"], False)
    tocsin.has_worker = True
    calls_after(tocsin, SECOND, 2 * MINUTE, 2 * MINUTE)
    assert [(call.job_name, call.lease.attempt) for call in tocsin.calls] == [
        ("urgent", 1),
        ("bulk", 1),
        ("bulk", 1),
    ]


def test_redriven_workflow_keeps_its_turn_when_it_gives_up_its_permit(tocsin):
    limit = KEY | {"max": 2}
    tocsin.job("redriven", None, "fail", tier="batch", concurrency=limit, task=WORKFLOW)
    tocsin.job("earlier", None, tier="batch", concurrency=limit, task=WORKFLOW)
    tocsin.job("urgent", None, tier="critical", concurrency=limit)
    start_runs(tocsin, "redriven", 1)
    tocsin.has_worker = False
    start_runs(tocsin, "earlier", 1)
    tocsin.clock.advance(SECOND)
    (failed,) = tocsin.on("redriven", "GET", "/runs")["items"]
    tocsin.request("POST", "/dead-letters/redrive", {"runIds": [failed["runId"]]})
    tocsin.settle()
    start_runs(tocsin, "urgent", 2)
    assert tocsin.statuses("earlier") == tocsin.statuses("redriven") == ["waiting"]
    urgent, _ = tocsin.on("urgent", "GET", "/runs")["items"]
    tocsin.request("POST", f"/runs/{urgent['runId']}/cancel")
    tocsin.settle()
    assert (tocsin.statuses("earlier"), tocsin.statuses("redriven")) == (["queued"], ["waiting"])


def test_run_keeps_its_permit_once_it_has_begun_or_against_its_own_tier(tocsin):
    tocsin.job("begun", None, "hang", tier="batch", concurrency=KEY | {"max": 2})
    for name in ("first", "second"):
        tocsin.job(name, None, concurrency=KEY | {"max": 2})
    start_runs(tocsin, "begun", 1)
    tocsin.has_worker = False
    start_runs(tocsin, "first", 1)
    start_runs(tocsin, "second", 1)
    assert [tocsin.statuses(name)[0] for name in ("begun", "first", "second")] == [
        "running",
        "queued",
        "waiting",
    ]


def test_poison_run_that_waits_for_its_turn_keeps_its_permit_and_its_attempt(tocsin):
    tocsin.job("bulk", None, tier="batch", concurrency=KEY | {"max": 2})
    tocsin.job("urgent", None, tier="critical", concurrency=KEY)
    tocsin.has_worker = False
    start_runs(tocsin, "bulk", 1)
    tocsin.db.execute("UPDATE runs SET attempt = 3, started_at = now(), reason = 'handed_over'")
    start_runs(tocsin, "urgent", 1)
    edit(tocsin, "bulk", concurrency={"max": 1})
    runs = tocsin.db.execute("SELECT status, attempt FROM runs ORDER BY scheduled_at").fetchall()
    assert runs == [("queued", 3), ("waiting", 0)]


def test_edit_of_the_tier_moves_a_run_ahead_in_the_queue_for_permits(tocsin):
    for name in ("a", "b"):
        tocsin.job(name, None, concurrency=KEY)
    tocsin.has_worker = False
    start_runs(tocsin, "a", 2)
    start_runs(tocsin, "b", 1)
    edit(tocsin, "b", tier="critical")
    assert tocsin.statuses("b") == ["queued"]


@pytest.mark.parametrize("concurrency", ["skip", "queue", "queue_one", "cancel_running", KEY])
def test_unbegun_backfill_gives_its_place_to_a_scheduled_run(tocsin, concurrency):
    tocsin.job("a", "0 0 * * *", tier="critical", concurrency=concurrency)
    tocsin.has_worker = False
    tocsin.backfill("a", START - 24 * HOUR)
    tocsin.settle()
    assert tocsin.statuses("a") == ["queued"]
    tocsin.at(START)
    assert tocsin.statuses("a") == ["waiting", "queued"]
    tocsin.has_worker = True
    tocsin.settle()
    assert [(call.scheduled_at.day, call.lease.attempt) for call in tocsin.calls] == [(1, 1), (28, 1)]


def test_waiting_scheduled_run_has_its_turn_before_an_older_backfill(tocsin):
    tocsin.job("a", HOURLY, "hang", concurrency="queue")
    tocsin.at(START)
    tocsin.backfill("a", START - 2 * HOUR)
    tocsin.settle()
    tocsin.at(START + HOUR)
    tocsin.behaviour["a"] = "succeed"
    tocsin.settle()
    starts = "SELECT extract(hour FROM scheduled_at AT TIME ZONE 'UTC') FROM runs ORDER BY started_at"
    assert [hour for (hour,) in tocsin.db.execute(starts)] == [0, 1, 22]


@pytest.mark.parametrize(
    ("catch_up", "expected"),
    [
        ("all", [0, 1, 2, 3]),
        ("latest", [0, 3]),
        ("none", [0]),
        ({"mode": "none", "window": "4h"}, [0, 1, 2, 3]),
    ],
)
def test_catch_up_decides_under_skip_while_the_workers_are_busy(tocsin, catch_up, expected):
    tocsin.job("a", HOURLY, concurrency="skip", catchUp=catch_up)
    tocsin.has_worker = False
    hours(tocsin, 4)
    tocsin.has_worker = True
    tocsin.at(START + 3 * HOUR + MINUTE)
    assert called_hours(tocsin) == expected
    assert tocsin.why("a", START + HOUR)["code"] == ("overlap" if 1 in expected else "missed")


@pytest.mark.parametrize(("has_begun", "status"), [(False, "running"), (True, "waiting")])
def test_run_keeps_the_key_that_its_job_has_lost_only_if_it_had_begun(tocsin, has_begun, status):
    for name in "ab":
        tocsin.job(name, None, "hang", concurrency=KEY)
    tocsin.has_worker = has_begun
    start_runs(tocsin, "a", 1)
    tocsin.clock.advance(SECOND)
    edit(tocsin, "a", concurrency={"key": None, "overlap": "allow"})
    tocsin.has_worker = True
    tocsin.at(tocsin.clock.now + SECOND)
    start_runs(tocsin, "b", 1)
    assert tocsin.statuses("a") + tocsin.statuses("b") == ["running", status]


def test_retry_of_a_run_from_before_a_key_waits_for_its_rate_only(tocsin):
    limit = KEY | {"perMinute": 5}
    tocsin.job("a", None, "flaky")
    tocsin.job("b", None, "hang", concurrency=limit)
    start_runs(tocsin, "a", 1)
    start_runs(tocsin, "b", 2)
    edit(tocsin, "a", concurrency=limit)
    tocsin.at(START + 3 * HOUR)
    assert tocsin.statuses("a") + tocsin.statuses("b") == ["succeeded", "running", "waiting"]
