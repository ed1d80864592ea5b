"""Lists of runs stay true, and their buttons execute only what they say."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect

from tests.api.console.conftest import Console
from tocsin.ids import parse_run_id
from tocsin_cli import main


def _refresh(page: Page) -> None:
    page.evaluate("refresh()")


def _ended_runs(console: Console, job: str, count: int) -> list[str]:
    return [console.platform.wait_for_end(console.platform.trigger(job))["runId"] for _ in range(count)]


def _attempts(console: Console, job: str) -> list[int]:
    return [console.platform.wait_for_end(run["runId"])["attempt"] for run in console.platform.runs(job)]


@pytest.mark.gate
@pytest.mark.long
def test_retry_of_all_leaves_dismissed_failures_out(console: Console) -> None:
    name, job = console.job("/status/422")
    dismissed = _ended_runs(console, job, 3)
    console.platform.client.post("/dead-letters/discard", json={"runIds": dismissed}).raise_for_status()
    _ended_runs(console, job, 1)
    page = console.open(f"runs?tab=failed&name={name}")
    expect(page.locator(f"#{dismissed[0]}")).to_contain_text("Failed, handled")
    page.get_by_role("link", name="Show only unresolved failures").click()
    page.get_by_text("Retry all 1").click()
    page.get_by_role("button", name="Retry 1 run").click()
    expect(page.get_by_role("status")).to_have_text("Retrying 1 run.")
    assert _attempts(console, job) == [1, 1, 1, 2]


def test_selected_runs_are_confirmed_and_successes_left_out(console: Console) -> None:
    name, job = console.job("/status/500")
    _ended_runs(console, job, 1)
    console.platform.client.patch(
        f"/jobs/{job}", json={"task": {"http": {"url": f"{console.receiver.url}/ok"}}}
    )
    _ended_runs(console, job, 2)
    page = console.open(f"runs?name={name}")
    expect(page.get_by_role("button", name="Retry selected")).to_be_hidden()
    page.get_by_label("Select all runs").check()
    page.get_by_role("button", name="Retry selected").click()
    expect(page.get_by_text("Left out: 2 succeeded.")).to_be_visible()
    assert _attempts(console, job) == [1, 1, 1]
    page.get_by_role("button", name="Retry 1 run").click()
    expect(page.get_by_role("status")).to_have_text("Retrying 1 run.")
    assert _attempts(console, job) == [2, 1, 1]


@pytest.mark.slow
def test_outdated_retry_button_repeats_nothing(console: Console) -> None:
    _, run = console.failed()
    page = console.open(f"runs/{run}")
    console.platform.client.post("/dead-letters/discard", json={"runIds": [run]}).raise_for_status()
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_role("status")).to_contain_text("Nothing was repeated")
    assert _attempts(console, console.platform.run(run)["jobId"]) == [1]


@pytest.mark.slow
def test_open_confirmation_keeps_its_number(console: Console) -> None:
    _, job = console.job("/status/418", owner="frozen")
    _ended_runs(console, job, 2)
    page = console.open("?owner=frozen")
    page.get_by_text("Retry 2", exact=True).click()
    _ended_runs(console, job, 1)
    _refresh(page)
    expect(page.get_by_text("Dismiss 3", exact=True)).to_be_visible()
    page.get_by_role("button", name="Retry 2 runs").click()
    expect(page.locator("main")).to_contain_text("3 runs match, not 2")


@pytest.mark.slow
def test_row_that_has_left_the_list_shows_its_present_state(console: Console) -> None:
    name, job = console.job("/hold")
    runs = [console.platform.trigger(job) for _ in range(2)]
    console.platform.wait(lambda: all(console.platform.run(run)["status"] == "running" for run in runs))
    page = console.open(f"runs?tab=running&name={name}")
    console.platform.client.post(f"/runs/{runs[0]}/cancel")
    expect(page.locator(f"#{runs[0]}")).to_contain_text("Cancelled")
    expect(page.locator(f"#{runs[1]}")).to_contain_text("Running")
    console.platform.client.post(f"/runs/{runs[1]}/cancel")


@pytest.mark.slow
def test_waiting_run_is_listed_however_old(console: Console) -> None:
    name, job = console.job("/ok", pool="absent")
    old = (console.platform.now() - timedelta(days=3)).isoformat()
    run = console.platform.client.post(f"/jobs/{job}/runs", json={"nominalTime": old}).json()["runId"]
    expect(console.open("runs?tab=waiting").locator(f"#{run}")).to_contain_text(name)
    console.platform.client.post(f"/runs/{run}/cancel")


@pytest.mark.slow
def test_missing_lines_and_a_waiting_pod_are_reported(console: Console, monkeypatch, capsys) -> None:
    platform = console.platform
    run = platform.trigger(console.job("/hold")[1])
    platform.wait(lambda: platform.run(run)["status"] == "running")
    key, time = parse_run_id(run), "2026-01-01T10:00:00.123456789Z"
    lines = [[1, time, "stdout", "first"], [1202, time, "tocsin", '[waiting: secret "db" not found]']]
    row = (key.partition, key.job_id, key.scheduled_at, json.dumps(lines))
    platform.database.execute("INSERT INTO run_logs VALUES (%s, %s, %s, 1, 1, 1202, %s)", row)
    expect(console.open(f"runs/{run}").locator("#lines")).to_contain_text("1,200 lines left out")

    monkeypatch.setenv("TOCSIN_TOKEN", console.tokens["admin"])
    monkeypatch.setattr("tocsin_cli.watching._EXPLAIN_SECONDS", 0)
    server = ("--server", str(platform.client.base_url).removesuffix("v1/"))
    assert main.run(["run", "logs", run, *server]) == 0
    assert "1,200 lines left out" in capsys.readouterr().err
    assert main.run(["run", "watch", run, "--timeout", "1s", *server]) == 8
    assert capsys.readouterr().err.count('waits for Kubernetes: secret "db" not found') == 1
    platform.client.post(f"/runs/{run}/cancel")


@pytest.mark.slow
def test_log_follows_new_lines_unless_the_reader_has_scrolled_up(console: Console) -> None:
    _, job = console.job("/hold")
    run = console.platform.trigger(job)
    console.platform.wait(lambda: console.platform.run(run)["status"] == "running")
    key = parse_run_id(run)

    def write(first: int) -> None:
        lines = [
            [n, "2026-01-01T10:00:00.123456789Z", "stdout", f"line {n}"] for n in range(first, first + 100)
        ]
        row = (key.partition, key.job_id, key.scheduled_at, first, first + 99, json.dumps(lines))
        console.platform.database.execute("INSERT INTO run_logs VALUES (%s, %s, %s, 1, %s, %s, %s)", row)

    write(1)
    page = console.open(f"runs/{run}", viewport={"width": 1280, "height": 2000})
    write(101)
    expect(page.get_by_text("line 200", exact=True)).to_be_in_viewport()
    page.locator(".log").evaluate("log => log.scrollTop = 0")
    write(201)
    expect(page.get_by_text("line 300", exact=True)).to_be_attached()
    expect(page.get_by_text("line 1", exact=True)).to_be_in_viewport()
    text = page.request.get(f"{page.url}/log").text()
    assert text.splitlines()[299] == "2026-01-01T10:00:00.123456789Z 1 stdout line 300"
    console.platform.client.post(f"/runs/{run}/cancel")
