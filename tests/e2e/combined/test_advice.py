"""Commands that messages about repairs and pauses recommend, executed as they are printed."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.combined.deployment import DAY, HOUR, START, WORKFLOW, Deployment

DAILY = "0 0 * * *"
KINDS = pytest.mark.parametrize("task", [{}, {"task": WORKFLOW}], ids=["http", "workflow"])


def has_succeeded(tocsin: Deployment, name: str = "sync", at: Any = START) -> bool:
    return bool(tocsin.why(name, at)["code"] == "on_time")


@KINDS
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("job run sync --for 2027-03-01", 5),
        ("run retry RUN --yes", 0),
        ("run retry RUN --keep-time --yes", 0),
        ("why sync", 0),
    ],
)
def test_advice_repairs_a_dismissed_failure(tocsin, terminal, task, command: str, code: int) -> None:
    tocsin.job("sync", DAILY, "fail", **task)
    tocsin.at(START)
    terminal.type(f"failure dismiss {tocsin.run_id('sync', START)}")
    printed = terminal.type(command.replace("RUN", tocsin.run_id("sync", START)), code)
    tocsin.behaviour["sync"] = "succeed"
    if task and command == "why sync":
        terminal.follow(printed, "workflow reset")
    else:
        terminal.follow(printed, "job run")
    assert has_succeeded(tocsin)


@KINDS
@pytest.mark.parametrize("schedule", ["0 0 * * *", "0 0,1 * * *"], ids=["one time", "two times"])
def test_advice_releases_a_run_that_waits_for_its_upstream_job(tocsin, terminal, task, schedule: str) -> None:
    tocsin.job("sync", schedule, "fail", **task)
    tocsin.job("load", "0 2 * * *", after="sync")
    for hours in range(3):
        tocsin.at(START + hours * HOUR)
    tocsin.behaviour["sync"] = "succeed"
    for _ in range(schedule.count(",") + 1 if task else 1):  # workflows are continued one by one
        terminal.follow(terminal.type("why load"), "(?:job run|backfill start|failure retry)")
    tocsin.at(START + 3 * HOUR)
    assert tocsin.statuses("load") == ["succeeded"]


def test_advice_runs_a_time_of_a_former_schedule(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, paused=True)
    tocsin.at(START + HOUR)
    tocsin.on("sync", "PATCH", body={"schedule": "0 5 * * *", "paused": False})
    terminal.follow(terminal.type("why sync 2027-03-01T00:00"), "job run")
    assert has_succeeded(tocsin)


def test_advice_runs_the_only_time_that_a_pause_has_lost(tocsin, terminal) -> None:
    tocsin.job("sync", {"at": START.isoformat()}, paused=True)
    tocsin.at(START + HOUR)
    terminal.follow(terminal.type("job resume sync"), "job run")
    assert has_succeeded(tocsin)


def test_advice_runs_an_early_time_a_second_time(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    printed = terminal.type("job run sync --for 2027-03-01 --set http.json.early=true")
    tocsin.at(START)
    terminal.follow(printed, "job run")
    assert [claim.task["http"].get("json") for claim in tocsin.calls] == [{"early": True}, None]


def test_advice_runs_a_day_of_a_job_without_a_schedule(tocsin, terminal) -> None:
    tocsin.job("sync", None)
    printed = terminal.type("backfill start sync --from 2027-01-15", 7)
    terminal.follow(printed.replace("DAY", "2027-01-15"), "job run")
    assert [claim.scheduled_at for claim in tocsin.calls] == [START - 45 * DAY]
    assert "2027-01-15" in terminal.type("run list sync --time utc")


@pytest.mark.parametrize(
    ("words", "statuses"),
    [
        (r"run cancel --name sync --cause", ["scheduled", "cancelled"]),
        (r"run cancel --name sync(?=\n)", ["cancelled", "cancelled"]),
    ],
    ids=["held", "all"],
)
def test_advice_of_a_pause_cancels_the_runs_that_it_names(tocsin, terminal, words: str, statuses) -> None:
    tocsin.job("sync", "0 * * * *", "flaky", concurrency="queue")
    tocsin.at(START)
    tocsin.at(START + HOUR)
    terminal.follow(terminal.type("job pause sync"), words, "--yes")
    assert tocsin.statuses("sync") == statuses


def test_advice_of_a_pause_drops_a_backfill(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    tocsin.has_worker = False
    terminal.type("backfill start sync --from 2027-02-20 --to 2027-02-28")
    terminal.follow(terminal.type("job pause sync"), "backfill cancel")
    tocsin.has_worker = True
    terminal.type("job resume sync")
    assert tocsin.calls == []


def test_advice_resumes_a_job_whose_file_no_longer_pauses_it(tocsin, terminal, tmp_path: Path) -> None:
    text, path = (
        "name: sync\ntask: {http: {url: 'http://sync.example.com/'}}\n",
        tmp_path / "sync.tocsin.yaml",
    )
    for pause in ("paused: true", ""):
        path.write_text(text + pause)
        printed = terminal.type(f"apply {path} --yes")
    terminal.follow(printed, "job resume")
    assert not tocsin.on("sync", "GET")["paused"]


def test_runs_of_a_deleted_job_are_listed_by_its_name(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    tocsin.at(START)
    terminal.type("job delete sync --yes")
    for command in ("run list sync", "run list --name sync"):
        assert "succeeded" in terminal.type(command)


def test_advice_runs_the_real_task_after_a_trial(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    terminal.follow(terminal.type("job run sync --for 2027-02-27 --set http.json.dryRun=true"), "job run")
    assert [claim.task["http"].get("json") for claim in tocsin.calls] == [{"dryRun": True}, None]


def test_backfill_names_the_option_for_failed_times(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, "fail")
    tocsin.at(START)
    assert "SCHEDULED" in terminal.type("failure list")
    assert "add --again failed" in terminal.type("backfill start sync --from 2027-03-01")
    tocsin.behaviour["sync"] = "succeed"
    assert "--again" not in terminal.type("backfill start sync --from 2027-03-01 --again failed")
    assert has_succeeded(tocsin)


def test_repeated_run_does_not_report_its_earlier_failure(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, "fail")
    tocsin.at(START)
    assert "failed" not in terminal.type("job run sync --for 2027-03-01 --again --wait --timeout 0.1s", 8)


@pytest.mark.parametrize(("command", "code"), [("run why RUN", 0), ("run start-now RUN", 5), ("why sync", 0)])
def test_advice_starts_a_run_that_a_pause_holds(tocsin, terminal, command: str, code: int) -> None:
    tocsin.job("sync", DAILY)
    tocsin.has_worker = False
    tocsin.at(START)
    terminal.type("job pause sync")
    tocsin.has_worker = True
    terminal.follow(terminal.type(command.replace("RUN", tocsin.run_id("sync", START)), code), "job resume")
    assert tocsin.statuses("sync") == ["succeeded"]


def test_advice_ends_a_backoff(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, "flaky", retryPolicy={"initial": "1h", "max": "1h"})
    tocsin.at(START)
    terminal.follow(terminal.type(f"run why {tocsin.run_id('sync', START)}"), "run start-now")
    assert tocsin.statuses("sync") == ["succeeded"]


def test_advice_continues_a_backfill_that_a_pause_holds(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    tocsin.has_worker = False
    printed = terminal.type("backfill start sync --from 2027-02-26 --to 2027-02-28")
    terminal.type("job pause sync")
    tocsin.has_worker = True
    terminal.follow(
        terminal.type(f"backfill resume {re.findall('bf_[0-9a-f]+', printed)[0]}", 5), "job resume"
    )
    assert [claim.scheduled_at for claim in tocsin.calls] == [START - days * DAY for days in (3, 2, 1)]


def test_advice_of_a_deletion_lists_and_cancels_the_runs(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, "flaky", retryPolicy={"initial": "1h", "max": "1h"})
    tocsin.at(START)
    printed = terminal.type("job delete sync --yes")
    terminal.follow(printed, "run cancel", "--yes")
    assert "cancelled" in terminal.follow(printed, "run list")


def test_advice_watches_a_run_to_its_end(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY)
    printed = terminal.type("job run sync --for 2027-02-28 --wait --timeout 0.1s", 8)
    assert "succeeded" in terminal.follow(printed, "run watch")


def test_advice_runs_the_task_that_has_replaced_a_failed_workflow(tocsin, terminal) -> None:
    tocsin.job("sync", DAILY, "fail", task=WORKFLOW)
    tocsin.at(START)
    tocsin.on("sync", "PATCH", body={"task": {"workflow": None, "http": {"url": "http://sync.example.com/"}}})
    tocsin.behaviour["sync"] = "succeed"
    printed = terminal.type(f"workflow reset {tocsin.run_id('sync', START)}", 5)
    terminal.follow(printed, "failure retry", "--yes")
    assert "http" in tocsin.calls[-1].task
    assert has_succeeded(tocsin)
