"""Backfills together with overlap policies, failures and each other."""

from __future__ import annotations

import pytest

from tests.e2e.combined.deployment import HOUR, START, Deployment
from tests.e2e.combined.terminal import Terminal
from tocsin.store.backfills import steps

LAST = START - HOUR


def states(tocsin: Deployment) -> list[str]:
    return [backfill["state"] for backfill in tocsin.request("GET", "/backfills")["items"]]


def test_two_backfills_do_not_overlap_runs_of_a_job_that_forbids_it(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 * * * *", "hang", concurrency="skip", paused=True)
    for back in (1, 2):
        tocsin.backfill("sync", LAST - back * HOUR)
    tocsin.settle()
    assert tocsin.statuses("sync") == ["running", "waiting"]
    tocsin.behaviour["sync"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("sync") == ["succeeded"] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("times", "state"), [(10, "ended"), (11, "paused")])
def test_failures_pause_a_backfill_only_if_times_are_left(tocsin: Deployment, times: int, state: str) -> None:
    tocsin.job("sync", "0 * * * *", "fail", paused=True)
    tocsin.backfill("sync", LAST - times * HOUR, LAST - HOUR / 2, max=1)
    tocsin.settle()
    assert states(tocsin) == [state]
    assert steps.open_backfills(tocsin.db, list(tocsin.loop.epochs)) == []
    tocsin.on("sync", "DELETE")
    tocsin.settle()
    assert states(tocsin) == ["ended" if state == "ended" else "cancelled"]


@pytest.mark.parametrize(("overlap", "rounds"), [("allow", 1), ("skip", 5)])
def test_estimate_follows_the_overlap_policy(tocsin: Deployment, overlap: str, rounds: int) -> None:
    tocsin.job("sync", "0 * * * *", "hang", concurrency=overlap)
    tocsin.at(START)
    tocsin.behaviour["sync"] = "succeed"
    tocsin.at(START + HOUR / 60)
    assert tocsin.backfill("sync", LAST - 4 * HOUR, LAST)["estimateSec"] == pytest.approx(
        rounds * 60.25, abs=0.1
    )


@pytest.mark.gate
@pytest.mark.long
def test_many_upstream_times_do_not_use_up_the_steps_of_a_backfill(tocsin: Deployment) -> None:
    names = [f"extract-{number}" for number in range(20)]
    for name in names:
        tocsin.job(name, "*/1 * * * * *", paused=True)
    tocsin.job("sync", "0 * * * *", after=names, paused=True)
    backfill = tocsin.backfill("sync", LAST - 999 * HOUR, LAST)
    lacking = backfill["times"][0]["missingUpstream"]
    assert (backfill["total"], lacking[0], len(lacking)) == (1000, "extract-0 is paused", 20)


@pytest.mark.slow
def test_backfilled_run_with_upstream_jobs_knows_its_wait_and_loses_former_inputs(
    tocsin: Deployment,
) -> None:
    tocsin.job("sync", "0 * * * *", after="extract", paused=True)
    tocsin.has_worker = False
    tocsin.backfill("sync", LAST)
    tocsin.settle()
    tocsin.has_worker = True
    tocsin.at(START)
    assert tocsin.why("sync", LAST)["code"] == "late_worker"
    tocsin.on("sync", "PATCH", body={"after": None})
    tocsin.backfill("sync", LAST, again="all")
    tocsin.settle()
    assert tocsin.inputs("sync") == [{"extract": None}, {}]


@pytest.mark.slow
def test_backfilled_times_are_no_longer_missed(tocsin: Deployment) -> None:
    tocsin.job("a", "0 * * * *", catchUp="none")
    tocsin.at(START + 1.5 * HOUR)
    for time, counts in ((START, [1]), (START + HOUR, [])):
        tocsin.backfill("a", time)
        tocsin.settle()
        calendar = tocsin.request("GET", "/occurrences", **{"from": START.isoformat()})
        assert [gap["count"] for gap in calendar["missed"]] == counts


def test_label_backfills_each_active_job_that_has_a_time(tocsin: Deployment, terminal: Terminal) -> None:
    billing = {"labels": {"team": "billing"}}
    for name in ("close", "export", "unsafe"):
        tocsin.job(name, "0 3 * * *", **billing)
    tocsin.job("yearly", "0 3 1 1 *", **billing)
    tocsin.job("other", "0 3 * * *")
    terminal.type("job pause unsafe --reason duplicates")
    command = "backfill start --label team=billing --from 2027-02-20"
    assert "Start 2 runs of 2 jobs" in terminal.type(command, 2)
    terminal.type(f"{command} --expect 2", 5)
    assert terminal.type(f"{command} --to 2028-01-01 --yes", 7).count("is in the future") == 1
    assert terminal.type(f"{command} --dry-run").count("To run: 1.") == 2
    assert states(tocsin) == []
    printed = terminal.type(f"{command} --expect 3")
    assert 'left out, already paused for "duplicates": 1 job (unsafe)' in printed
    assert "yearly: no scheduled time in this range" in printed
    backfills = tocsin.request("GET", "/backfills")["items"]
    assert {item["jobName"]: item["succeeded"] for item in backfills} == {"close": 1, "export": 1}
    assert "nothing to run" in terminal.type(command)


def test_refused_backfill_does_not_stop_those_of_other_jobs(tocsin: Deployment, terminal: Terminal) -> None:
    tocsin.job("busy", "0 * * * *", "hang")
    tocsin.job("close", "0 3 * * *")
    terminal.type("backfill start busy --from 2027-02-20")
    printed = terminal.type("backfill start unknown busy close --from 2027-02-20", 1)
    assert "unknown: job 'unknown' not found" in printed
    assert "covers part of this range" in printed
    assert tocsin.statuses("close") == ["succeeded"]
