"""Calendar of a week, and the jobs of one hour."""

from __future__ import annotations

import html
import re
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect

from tests.api.console.conftest import Console
from tests.support.api import Api
from tocsin.store.scheduled_times import due_jobs, run_counts
from tocsin.store.schema import days


def cells(api: Api, first_day: object) -> list[tuple[str, str, str]]:
    """Return the classes, the link and the number of each hour that has a link."""
    page = api.http.get(f"/ui/calendar?from={first_day}").text
    return re.findall(r'<td class="(level[^"]+)"><a href="([^"]+)"[^>]*>([^<]+)</a>', page)


def follow(api: Api, link: str) -> str:
    return api.http.get(f"/ui/{html.unescape(link)}").raise_for_status().text


@pytest.mark.slow
def test_failures_link_to_their_runs(console: Console) -> None:
    name, run = console.failed()
    page = console.open("calendar")
    hour = f"{datetime.fromisoformat(console.platform.run(run)['nominalTime']):%Y-%m-%dT%H}"
    page.locator(f"a.trouble[href*='from={hour}']").click()
    expect(page).to_have_url(re.compile("tab=failed"))
    expect(page.get_by_role("link", name=name)).to_be_visible()
    page.goto(console.url + "calendar?from=2026-03-25")
    # 29 March has no hour 2.
    expect(page.locator("tbody tr").nth(2).locator("td:not([class])")).to_have_count(1)


@pytest.mark.slow
def test_coming_hours_are_shaded_within_the_week_and_link_to_their_jobs(api: Api, monkeypatch) -> None:
    api.job("hourly", schedule="30 * * * *")
    api.job("morning", schedule="10,20 6 * * *")
    api.job("paused", schedule="0 6 * * *", paused=True)
    api.job("theirs", schedule="10,20 6 * * *")
    api.db.execute("UPDATE jobs SET namespace = 'other' WHERE name = 'theirs'")
    week = cells(api, "2099-01-05")
    assert {(classes, number) for classes, _, number in week} == {("level1", "1"), ("level4", "3")}
    busy = next(link for _, link, number in week if number == "3")
    assert re.findall(r'jobs/job_\w+">(\w+)</a></td><td[^>]*>(\d)', follow(api, busy)) == [
        ("morning", "2"),
        ("hourly", "1"),
    ]
    monkeypatch.setattr(due_jobs, "MAX_LISTED_JOBS", 1)
    page = follow(api, busy)
    assert "2 jobs are due. The first 1 are listed." in page
    assert ">morning<" in page
    assert api.http.get("/ui/calendar/hour?from=0001-01-01&to=x").status_code == 200


@pytest.mark.slow
def test_past_hours_count_and_link_their_runs(api: Api, monkeypatch) -> None:
    job = api.job()["jobId"]
    start = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=9)
    with api.db.transaction():
        days.ensure(api.db, [days.day_of(start + timedelta(days=n)) for n in range(2)])
    times = [start + timedelta(minutes=minutes) for minutes in (0, 59, 25 * 60)]
    runs = [
        api.http.post(f"/jobs/{job}/runs", json={"nominalTime": at.isoformat()}).json()["runId"]
        for at in times
    ]
    (classes, link, number), later = cells(api, start.date())
    assert (classes, number, later[2]) == ("level3 past", "2", "1")
    assert [run in follow(api, link) for run in runs] == [True, True, False]

    monkeypatch.setattr(run_counts, "MAX_COUNTED_RUNS", 2)
    assert sorted(number for _, _, number in cells(api, start.date())) == ["1", *["…"] * 24]
