"""The chart of lateness and waiting runs on the front page."""

from __future__ import annotations

from datetime import timedelta
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect

from tests.api.console.accessibility import accessibility_faults
from tests.api.console.conftest import Console
from tests.support.run_rows import late_run
from tocsin.store.shards import connect

MINUTE = timedelta(minutes=1)


@pytest.mark.slow
def test_chart_shows_when_runs_began_to_wait_and_that_it_is_over(console: Console, tmp_path) -> None:
    name, job_id = console.job("/ok", owner="late-team", pool="unstaffed")
    page = console.open("?owner=late-team")
    chart = page.locator("#lateness")
    expect(chart).to_have_text("No run was more than 10 s late in the last 3 hours.")

    with connect(console.platform.database_url) as db:
        ((now,),) = db.execute("SELECT date_trunc('minute', now())")
        for age in range(31, 41):
            late_run(db, name, now - age * MINUTE, None)
        page.reload()
        began = (now - 40 * MINUTE).astimezone(ZoneInfo("Europe/Berlin"))
        expect(chart.get_by_role("link", name="10 runs waiting")).to_be_visible()
        expect(chart.locator("time")).to_contain_text(f"{began:%H:%M}")
        expect(chart.locator("[aria-current]")).to_have_text("1 hour")
        bars, track = (chart.locator(part).last.bounding_box() for part in (".late", ".track"))
        assert bars
        assert track
        assert round(bars["x"] + bars["width"]) == round(track["x"] + track["width"]), (
            "the bars reach the present"
        )
        page.screenshot(path=tmp_path / "lateness.png")
        assert accessibility_faults(page) == []

        db.execute(
            "UPDATE runs SET status = 'succeeded', started_at = %(end)s, finished_at = %(end)s WHERE job_id = %(job)s",
            {"end": now - 15 * MINUTE, "job": job_id.removeprefix("job_")},
        )
    page.reload()
    expect(chart).to_contain_text("No run is late now")
    expect(chart.locator("time")).to_contain_text(f"{began + 25 * MINUTE:%H:%M}")
    expect(chart.locator(".plots p")).to_have_text(["Lateness, peak 25 min", "Late runs, peak 10"])
    chart.get_by_role("link", name="15 minutes").click()
    expect(chart.locator(".plots p").last).to_have_text("Late runs, peak 0")
    assert "owner=late-team" in page.url
    expect(console.open("?owner=punctual-team").locator("#lateness")).to_contain_text("No run was")
