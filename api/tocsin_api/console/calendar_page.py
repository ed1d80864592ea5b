"""Calendar page: upcoming, failed and missed runs in each hour of a week."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from typing import Any

from starlette.responses import Response

from tocsin.clock import EPOCH
from tocsin_api.console import formats
from tocsin_api.console.api_client import GetRequest, raise_refused
from tocsin_api.console.page import Page, Routes

WEEK = timedelta(days=7)
LEVELS = (0, 1, 10, 100, 1_000, 10_000)  # minimum number of runs per hour for each shade of a cell


async def show(page: Page) -> Response:
    """Render seven days from `from` on (default: yesterday) in the browser's time zone."""
    first = _first(page)
    start, end = (
        datetime(day.year, day.month, day.day, tzinfo=page.clock.zone) for day in (first, first + WEEK)
    )
    span = [("from", start.isoformat()), ("to", end.isoformat())]
    failed = [*span, ("status", "failed"), ("by", "hour"), ("zone", page.clock.name)]
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        calendar=GetRequest("/occurrences", [*span, ("partial", "true")]),
        failed=page.summary(*failed),
    )
    raise_refused(*responses.values())
    days = [first + timedelta(days=n) for n in range(7)]
    return await page.show(
        "calendar.html", responses["principal"], days=days, hours=_cells(page, responses),
        calendar=responses["calendar"], failed=responses["failed"], before=first - WEEK, after=first + WEEK,
        today=page.clock.now.astimezone(page.clock.zone).date(),
    )  # fmt: skip


def _first(page: Page) -> date:
    try:
        day = date.fromisoformat(page.request.query_params.get("from", ""))
    except ValueError:
        day = page.clock.now.astimezone(page.clock.zone).date() - timedelta(days=1)
    return min(max(day, EPOCH.date() + WEEK), date(9000, 1, 1))


def _cells(page: Page, responses: dict[str, Any]) -> list[list[dict[str, Any]]]:
    """Return a row for each hour of the day, with a cell for each day.

    When clocks change, a repeated hour is a single cell, and a skipped hour is an empty cell.
    """
    zone = page.clock.zone
    rows: list[list[dict[str, Any]]] = [
        [{"scheduled": 0, "missed": 0, "failed": 0, "start": None, "end": None} for _ in range(7)]
        for _ in range(24)
    ]
    first = formats.parse(responses["calendar"]["items"][0]["time"]).astimezone(zone).date()

    def cell_at(text: str) -> dict[str, Any] | None:
        local = formats.parse(text).astimezone(zone)
        column = (local.date() - first).days
        return rows[local.hour][column] if 0 <= column < 7 else None

    for hour in responses["calendar"]["items"]:
        if cell := cell_at(hour["time"]):
            begin = formats.parse(hour["time"])
            cell["scheduled"] += hour["scheduled"]
            cell["missed"] += hour["missed"]
            cell["start"] = cell["start"] or begin
            cell["end"] = begin + timedelta(hours=1)
            cell["past"] = cell["end"] <= page.clock.now
    for group in responses["failed"]["items"]:
        if cell := cell_at(group["hour"]):
            cell["failed"] += group["count"]
    for cell in (cell for row in rows for cell in row):
        cell["level"] = sum(cell["scheduled"] >= threshold for threshold in LEVELS[1:])
    return rows


ROUTES: Routes = (("GET", "/ui/calendar", show),)
