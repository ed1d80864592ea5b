"""A backlog behind a real worker and limit, in the console and on the command line.

With UPDATE_SCREENSHOTS=1 the screenshot replaces that of the manual.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.api.console.accessibility import accessibility_faults
from tests.api.console.conftest import Console
from tests.support.command_line import tocsin
from tests.support.paths import ROOT
from tocsin_cli.exits import ExitCode

pytestmark = pytest.mark.slow


def limited_host(console: Console) -> str:
    """Return a second name of the receiver."""
    return console.receiver.url.replace("http://127.0.0.1", "localhost")


@pytest.fixture(scope="module")
def served(serve: Callable[..., AbstractContextManager[Console]]) -> Iterator[Console]:
    """Provide 71 waiting runs: 60 for a slot of a host that hangs, 8 for a permit, and 3 for a worker."""
    with serve(TOCSIN_HTTP_PER_HOST="2") as console:
        platform, hanging = console.platform, f"{console.receiver.url}/hold"
        shared_limit = {"key": "warehouse", "max": 1}
        jobs: list[tuple[str, str, int, dict[str, Any]]] = [
            ("export-invoices", hanging, 62, {"concurrency": "allow"}),
            ("warehouse-sync", f"http://{limited_host(console)}/hold", 9, {"concurrency": shared_limit}),
            ("score-payments", hanging, 3, {"pool": "gpu", "tier": "critical"}),
        ]
        now = platform.now()
        for name, url, runs, fields in jobs:
            job = platform.create(name, url, **fields)
            for number in range(runs):
                due = now - timedelta(seconds=70 + 400 * number // runs)
                platform.client.post(
                    f"/jobs/{job}/runs", json={"nominalTime": due.isoformat()}
                ).raise_for_status()
        causes = [("workers_full", 60), ("shared_limit", 8), ("no_worker", 3)]
        expected = [{"value": cause, "count": count} for cause, count in causes]
        platform.wait(lambda: platform.client.get("/runs/waiting").json()["causes"] == expected)
        platform.database.execute("UPDATE jobs SET created_at = created_at - interval '1 hour'")
        platform.database.execute(
            "UPDATE runs SET created_at = scheduled_at, fired_at = scheduled_at, account = NULL WHERE started_at IS NULL"
        )
        platform.wait(lambda: platform.client.get("/runs/waiting").json()["causes"] == expected)
        yield console
        console.receiver.release()


def test_pages_show_one_number_and_filter_the_waiting_runs(console: Console, tmp_path: Path) -> None:
    page = console.open(viewport={"width": 1280, "height": 860})
    expect(page.get_by_role("heading", level=1)).to_have_text("71 runs waiting")
    expect(page.get_by_role("region", name="Waiting")).to_contain_text("60 runs of export-invoices")
    expect(page.locator("#lateness [aria-current]")).to_have_text("15 minutes")
    page.screenshot(path=tmp_path / "now.png", full_page=True)

    page.get_by_role("link", name="71 runs waiting").click()
    expect(page.locator(".tabs [aria-current]")).to_have_text("Waiting 71")
    causes, rows = page.locator("#by-waitsFor a"), page.locator("#waiting-runs tr")
    expect(causes).to_have_text(["Worker slot 60", "Concurrency limit 8", "Missing worker 3"])
    folder = ROOT / "docs" / "images" if os.environ.get("UPDATE_SCREENSHOTS") else tmp_path
    page.screenshot(path=folder / "console-waiting.png")
    page.get_by_role("link", name="Shorter waits").click()
    expect(rows).to_have_count(21)

    page.get_by_role("link", name=f"{limited_host(console)} 8").click()
    expect(rows).to_contain_text(["Concurrency limit"] * 8)
    expect(page.locator(".tabs [aria-current]")).to_have_text("Waiting 71")
    page.get_by_role("link", name="target: localhost").click()
    page.get_by_role("link", name="critical 3").click()
    expect(causes).to_have_text(["Missing worker 3"])
    causes.click()
    expect(rows).to_contain_text(["score-payments"] * 3)
    rows.first.get_by_role("checkbox").check()
    page.get_by_role("button", name="Cancel selected").click()
    expect(page.get_by_text("1 run will be stopped")).to_be_visible()
    page.go_back()
    assert accessibility_faults(page) == []
    page.screenshot(path=tmp_path / "filtered.png", full_page=True)

    queues = console.open("system").get_by_role("region", name="Queues")
    expect(queues.locator("[data-unit=waiting]")).to_have_text(["0", "60", "0", "3"])


@pytest.mark.gate
@pytest.mark.long
def test_command_line_shows_the_same_backlog(console: Console) -> None:
    login = {"TOCSIN_API_URL": str(console.platform.client.base_url), "TOCSIN_TOKEN": console.tokens["admin"]}

    def table(*arguments: str) -> list[list[str]]:
        code, stdout, stderr = tocsin(*arguments, **login)
        assert code == 0, stderr
        return [line.split() for line in stdout.splitlines()]

    header, *queues = table("cluster", "queue", "list")
    assert [queue[header.index("WAITING")] for queue in queues] == ["0", "60", "0", "3"]
    _, *runs = table(
        "run", "list", "--waits-for", "shared_limit,no_worker", "--target", limited_host(console)
    )
    assert [run[1:3] for run in runs] == [["warehouse-sync", "shared_limit"]] * 8
    code, _, stderr = tocsin("run", "list", "--tier", "urgent", **login)
    assert (code, "--tier" in stderr) == (ExitCode.INVALID, True)
