"""Calendar page: past and upcoming runs in each hour of a week, and the jobs that are due in one hour."""

from __future__ import annotations

from bisect import bisect_left
from datetime import date, datetime, timedelta
from typing import Any

from starlette.responses import Response

from tocsin.clock import EPOCH
from tocsin_api.console import formats
from tocsin_api.console.api_client import GetRequest, raise_refused
from tocsin_api.console.page import Page, Routes

WEEK = timedelta(days=7)
HOUR = timedelta(hours=1)
SHADES = 4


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
        calendar=GetRequest("/occurrences", [*span, ("runs", "true"), ("partial", "true")]),
        failed=page.summary(*failed),
    )
    raise_refused(*responses.values())
    days = [first + timedelta(days=n) for n in range(7)]
    return await page.show(
        "calendar.html",
        responses["principal"],
        days=days,
        hours=_cells(page, responses),
        calendar=responses["calendar"],
        failed=responses["failed"],
        before=first - WEEK,
        after=first + WEEK,
        today=page.clock.now.astimezone(page.clock.zone).date(),
    )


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
        [
            {"scheduled": 0, "runs": 0, "missed": 0, "failed": 0, "start": None, "counted": True}
            for _ in range(7)
        ]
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
            cell["runs"] += hour["runs"] or 0
            cell["counted"] &= hour["runs"] is not None
            cell["missed"] += hour["missed"]
            cell["start"] = cell["start"] or begin
            cell["end"] = begin + HOUR
            cell["past"] = cell["end"] <= page.clock.now
    for group in responses["failed"]["items"]:
        if cell := cell_at(group["hour"]):
            cell["failed"] += group["count"]
    _add_shades([cell for row in rows for cell in row])
    return rows


def _add_shades(cells: list[dict[str, Any]]) -> None:
    """Shade each hour by the share of quieter hours in the week, so that one peak does not hide other differences."""
    for cell in cells:
        cell["total"] = cell["runs"] + cell["scheduled"]
    totals = sorted(cell["total"] for cell in cells if cell["total"])
    for cell in cells:
        cell["level"] = 1 + SHADES * bisect_left(totals, cell["total"]) // len(totals) if cell["total"] else 0


async def hour(page: Page) -> Response:
    """Render the jobs that are due from `from` to `to`; by default in the next hour."""
    start = _instant(page, "from") or page.clock.now
    end = _instant(page, "to") or start + HOUR
    span = [("from", start.isoformat()), ("to", end.isoformat())]
    responses = await page.api.gather(
        principal=GetRequest("/whoami"), due=GetRequest("/occurrences/jobs", [*span, ("partial", "true")])
    )
    raise_refused(*responses.values())
    return await page.show(
        "calendar_hour.html",
        responses["principal"],
        due=responses["due"],
        span=dict(span),
        start=start.astimezone(page.clock.zone),
        end=end.astimezone(page.clock.zone),
    )


def _instant(page: Page, name: str) -> datetime | None:
    """Return the time in a parameter of the URL; None if it is missing or invalid."""
    try:
        instant = formats.parse(page.request.query_params.get(name, ""))
    except ValueError, OverflowError:
        return None
    return instant if EPOCH.year < instant.year < 9000 else None


ROUTES: Routes = (("GET", "/ui/calendar", show), ("GET", "/ui/calendar/hour", hour))
