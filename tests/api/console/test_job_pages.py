"""Jobs and the calendar, in a browser."""

from __future__ import annotations

import re
from datetime import timedelta

from playwright.sync_api import expect

from tests.api.console.conftest import Console


def test_job_is_found_paused_with_a_reason_and_run(console: Console) -> None:
    name, job = console.job("/ok", schedule={"cron": "30 2 * * 1-5", "timeZone": "America/New_York"})
    page = console.open("jobs")
    page.keyboard.press("/")
    page.keyboard.type(name[4:])
    page.keyboard.press("Enter")
    row = page.locator(f"#{job}")
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(row).to_contain_text("at 02:30 on Monday to Friday, America/New_York")
    expect(row).to_contain_text("never")
    row.get_by_role("link", name=name).click()
    page.locator("summary", has_text="Pause").click()
    page.get_by_label("Reason").fill("new <b>disks</b>")
    page.get_by_role("button", name="Pause").click()
    expect(page.locator(".note.waiting")).to_have_text("new <b>disks</b>")
    expect(page.get_by_text("the job is paused by ada-admin: new <b>disks</b>")).to_be_visible()
    page.get_by_label("Other time").fill("2035-03-09T02:31")
    page.get_by_role("button", name="Explain").click()
    expect(page.get_by_text("02:31 is not a scheduled time")).to_be_visible()
    page.get_by_role("button", name="Run now").click()
    expect(page.locator(".title .state")).to_have_text("Succeeded")
    page.goto(f"{console.url}jobs/{job}")
    expect(page.locator("svg .good")).to_have_count(1)
    expect(page.get_by_text("createJob")).to_be_visible()


def test_past_times_of_a_job_are_run(console: Console) -> None:
    _, job = console.job("/ok", schedule="0 5 * * *")
    yesterday = f"{console.platform.now().date() - timedelta(days=2)}"
    page = console.open(f"jobs/{job}")
    page.locator("summary", has_text="Run past times").click()
    page.get_by_label("From").fill(yesterday)
    page.get_by_role("button", name="Start").click()
    expect(page.get_by_text("of 1 run")).to_be_visible()
    client = console.platform.client
    console.platform.wait(lambda: client.get(f"/backfills?job={job}").json()["items"][0]["endedAt"])
    page.reload()
    expect(page.get_by_text("1 of 1 run")).to_be_visible()
    expect(page.get_by_text("Ended")).to_be_visible()


def test_change_is_previewed_saved_and_refused_when_the_job_has_changed(console: Console) -> None:
    name, job = console.job("/ok", schedule="0 5 * * *")
    page = console.open(f"jobs/{job}/edit")
    text = page.get_by_label("Definition")
    before = text.input_value()
    assert "retryPolicy:\n  maxAttempts: 1\n" in before
    assert "queueLimit" not in before, "defaults are left out"
    text.fill(before.replace("0 5 * * *", "0 25 * * *"))
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("alert")).to_contain_text("#/schedule/cron")
    page.get_by_label("Definition").fill(before.replace("0 5 * * *", "0 6 * * *"))
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("status")).to_contain_text("at 06:00")
    assert console.platform.client.get(f"/jobs/{job}").json()["version"] == 1
    changed = console.platform.client.patch(f"/jobs/{job}", json={"description": "changed meanwhile"})
    assert changed.json()["version"] == 2
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_be_visible()
    page.goto(f"{console.url}jobs/{job}/edit")
    text.fill(text.input_value().replace("0 5 * * *", "0 6 * * *"))
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Runs daily at 06:00")).to_be_visible()
    assert console.platform.client.get(f"/jobs/{job}").json()["description"] == "changed meanwhile", name


def test_service_level_of_a_job(console: Console) -> None:
    name, job = console.job("/ok", schedule="0 5 * * *", serviceLevel={"succeedWithin": "3h"})
    page = console.open(f"jobs/{job}")
    level = page.get_by_role("region", name="Service level")
    expect(level).to_have_text(re.compile("No scheduled time has been checked yet."))
    database = console.platform.database
    of_job = "FROM jobs WHERE name = %s"
    database.execute(
        f"INSERT INTO level_days SELECT partition_id, job_id, now(), 'succeed', 1200, 1, 2 {of_job}", (name,)
    )
    database.execute(
        "INSERT INTO breaches SELECT partition_id, job_id, now() - interval '4 hours', 'succeed', now(), 3,"
        f" now() - interval '1 hour', now(), 'late_worker', now() {of_job}",
        (name,),
    )
    page.reload()
    expect(level).to_contain_text(
        "Succeeded within 3 h: 1,199 of 1,200 scheduled times in the last 30 days, 2 excused."
    )
    expect(level.locator("tr")).to_contain_text(
        re.compile("and 2 later times.*No worker started it in time.*recovered")
    )


def test_selected_jobs_are_paused_together(console: Console) -> None:
    names = [console.job("/ok", owner="selected", schedule="0 5 * * *")[0] for _ in range(2)]
    page = console.open("jobs?owner=selected")
    page.get_by_label("Select all jobs").check()
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_role("status")).to_have_text("Paused 2 jobs.")
    expect(page.locator("tbody").get_by_text("Paused")).to_have_count(2)
    assert len(names) == 2


def test_calendar_shows_upcoming_times_and_links_to_failures(console: Console) -> None:
    console.job("/ok", schedule={"every": "10m"})
    name, _ = console.failed()
    page = console.open("calendar")
    expect(page.locator("td[class^=level]").first).to_be_visible()
    page.locator("td.trouble a").first.click()
    expect(page).to_have_url(re.compile("tab=failed"))
    expect(page.get_by_role("link", name=name)).to_be_visible()
    page.goto(console.url + "calendar?from=2026-03-25")
    # 29 March has no hour 2.
    expect(page.locator("tbody tr").nth(2).locator("td:not([class])")).to_have_count(1)
