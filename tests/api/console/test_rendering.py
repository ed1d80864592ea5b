"""Checks for every page: escaping of user input, live updates, prefixes, time zones."""

from __future__ import annotations

import re

import httpx
import pytest
from playwright.sync_api import expect

from tests.api.console.accessibility import HOSTILE
from tests.api.console.conftest import Console
from tests.support.gateway import Gateway
from tests.support.patience import PATIENCE
from tocsin_cli import main

PLACES = ("", "runs", "runs?tab=failed", "jobs", "calendar", "system")


@pytest.fixture
def places(console: Console) -> tuple[str, ...]:
    """Return the address of every page, with sample data to show."""
    _, failed = console.failed()
    job = console.platform.run(failed)["jobId"]
    workflow = console.platform.client.post("/workflows", json={"workflow": "shop.order"}).json()["runId"]
    return (*PLACES, f"runs/{failed}", f"runs/{workflow}", f"jobs/{job}", f"jobs/{job}/edit")


@pytest.mark.long
def test_eight_tabs_load_and_follow_changes(console: Console) -> None:
    """HTTP/1.1 allows a browser six connections to a host: no tab may keep one."""
    name, job = console.job("/ok")
    first = console.open(f"runs?name={name}")
    tabs = [first, *(first.context.new_page() for _ in range(7))]
    for tab in tabs[1:]:
        tab.goto(first.url)
    run = console.platform.trigger(job)
    for tab in tabs:
        expect(tab.locator(f"#{run}")).to_contain_text("Succeeded", timeout=PATIENCE * 1000)


def test_texts_of_users_are_shown_as_written_and_never_run(console: Console) -> None:
    task = {"http": {"url": f"{console.receiver.url}/echo", "method": "POST", "body": HOSTILE}}
    _, job = console.job("/echo", task=task, owner="<b>finance</b>")
    run = console.platform.wait_for_end(console.platform.trigger(job))
    assert run["status"] == "succeeded", run
    page = console.open(f"runs/{run['runId']}")
    output = page.locator("pre.output")
    expect(output).to_contain_text("<img src=x onerror=hacked=1></script>")
    expect(output).to_contain_text("U+202E 9223372036854775808")
    page.goto(console.url + "runs?q=" + "%3Cimg%20src%3Dx%20onerror%3Dhacked%3D1%3E")
    expect(page.get_by_label("Job name")).to_have_value("<img src=x onerror=hacked=1>")
    assert page.evaluate("typeof hacked") == "undefined"


@pytest.mark.slow
def test_change_appears_without_a_reload_and_rows_do_not_jump(console: Console) -> None:
    name, job = console.job("/hold")
    run = console.platform.trigger(job)
    console.platform.wait(lambda: console.platform.run(run)["status"] == "running")
    page = console.open(f"runs?name={name}")
    row = page.locator(f"#{run}")
    expect(row).to_contain_text("Running")
    row.get_by_role("checkbox").check()
    console.platform.trigger(job)
    console.platform.client.post(f"/runs/{run}/cancel")
    expect(row).to_contain_text("Cancelled")
    expect(page.get_by_text("1 new")).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(row.get_by_role("checkbox")).to_be_checked()


@pytest.mark.slow
def test_times_are_in_the_zone_of_the_browser_which_is_named(console: Console) -> None:
    page = console.open("runs", role=None, timezone_id="Asia/Tokyo")
    page.get_by_label("Token").fill(console.tokens["viewer"])
    page.get_by_role("button", name="Log in").click()
    page.get_by_text("Times in Asia/Tokyo").click()
    page.get_by_label("Time zone").fill("America/Sao_Paulo")
    page.get_by_role("button", name="Use this zone").click()
    expect(page.get_by_text("Times in America/Sao_Paulo")).to_be_visible()
    assert page.url.endswith("/ui/runs")


@pytest.mark.gate
@pytest.mark.long
def test_operator_sees_the_failure_of_another_team_and_visits_it(
    console: Console, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    name, _ = console.failed()
    client = console.platform.client
    token = client.post("/tokens", json={"name": "ci", "team": "search", "role": "editor"}).json()["token"]
    headers = {"authorization": f"Bearer {token}"}
    job = {"name": "reindex", "task": {"http": {"url": f"{console.receiver.url}/status/400"}}}
    client.post("/jobs", json=job, headers=headers).raise_for_status()
    client.post("/jobs/name:reindex/runs", headers=headers).raise_for_status()
    console.platform.wait(lambda: client.get("/dead-letters", headers=headers).json()["items"])
    assert "billing" not in client.get("/ui/", headers=headers).raise_for_status().text
    monkeypatch.setenv("TOCSIN_TOKEN", console.tokens["admin"])
    assert main.run(["status", "--server", str(client.base_url).removesuffix("v1/")]) == 1
    assert re.search(r"Other teams\n.*\n +search +1 +0 +0", capsys.readouterr().out)

    page = console.open()
    expect(page.get_by_role("heading", level=1)).to_contain_text("1 other team needs attention")
    expect(page.locator("#team-search td")).to_have_text(["search", "1", "0", "0"])
    page.get_by_role("button", name="search", exact=True).click()
    expect(page.get_by_text("You are looking at the team search")).to_be_visible()
    expect(page.get_by_role("link", name="reindex")).to_be_visible()
    expect(page.get_by_role("link", name=name)).to_have_count(0)
    page.get_by_role("button", name="billing", exact=True).click()
    expect(page.locator(".top summary")).to_have_text("billing")
    expect(page.get_by_text("You are looking at")).to_have_count(0)
    client.delete("/jobs/name:reindex", headers=headers).raise_for_status()


@pytest.mark.slow
def test_page_warns_while_the_server_fails(console: Console) -> None:
    page = console.open("runs")
    expect(page.locator("#updated")).to_contain_text("Updated")
    page.route("**/ui/runs*", lambda route: route.fulfill(status=502, body="bad gateway"))
    expect(page.get_by_role("alert")).to_contain_text("The server responds with 502. This page is outdated")
    page.unroute("**/ui/runs*")
    expect(page.get_by_role("alert")).to_have_count(0)


@pytest.mark.ci_cases("True")
@pytest.mark.slow
@pytest.mark.parametrize("strips", [True, False])
def test_console_works_under_a_path_of_a_gateway(
    console: Console, places: tuple[str, ...], strips: bool
) -> None:
    name, _ = console.failed("/status/500?times=1")
    with Gateway(str(console.platform.client.base_url), strips=strips) as gateway:
        url = f"{gateway.url}/ui/"
        page = console.open(f"runs?tab=failed&name={name}", role=None, url=url)
        page.get_by_label("Token").fill(console.tokens["admin"])
        page.get_by_role("button", name="Log in").click()
        page.locator("tbody").get_by_role("link", name=name).click()
        page.get_by_role("button", name="Retry").click()
        expect(page.locator(".title .state")).to_have_text("Succeeded")
        addresses = set()
        for place in places:
            page.goto(url + place)
            addresses |= set(
                page.evaluate(
                    "[...document.querySelectorAll('[href], [src], [action]')].map((one) => new URL(one.getAttribute('href') || one.getAttribute('src') || one.getAttribute('action'), location).href.split('#')[0])"
                )
            )
        assert {address for address in addresses if not address.startswith(url)} == set()
        # The lists link to the runs of all earlier tests, and the calendar to each hour of a week.
        examples = {re.sub(r"[0-9a-f]{8,}|\d+", "", address): address for address in sorted(addresses)}
        cookies = {"tocsin_session": console.tokens["admin"]}
        with httpx.Client(cookies=cookies, timeout=PATIENCE, follow_redirects=True) as http:
            answers = {address: http.get(address).status_code for address in examples.values()}
        assert {address for address, status in answers.items() if status not in (200, 405)} == set()
