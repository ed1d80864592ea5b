"""Rows and axis of the timeline on a workflow's page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from tocsin_api.console import formats
from tocsin_api.console.api_client import GetRequest
from tocsin_api.console.page import Page

ROWS = 50
_FILTERS = ("status", "name", "from", "to", "after")
_WIDTH, _MIN_BAR = 1000, 4  # units of the SVG
_TICKS = 4


def filters_of(page: Page) -> dict[str, str]:
    """Return the filters of the timeline in the page's URL."""
    return {name: value for name, value in page.query if name in _FILTERS}


def request(path: str, filters: Mapping[str, str]) -> GetRequest:
    """Return the request for the timeline. Equal spans are folded, unless the user has chosen their name."""
    return GetRequest(
        f"{path}/timeline", [*filters.items(), ("fold", "name" not in filters), ("limit", ROWS)]
    )


def layout(
    line: Mapping[str, Any], messages: Sequence[Mapping[str, Any]], filters: Mapping[str, str]
) -> dict[str, Any]:
    """Return the spans, groups and messages as rows in the order of time, each with the position of its bar."""
    rows = [] if "after" in filters else [_group(group) for group in line["groups"]]
    rows += line["items"]
    if not filters and line["first"]:
        rows += [_message(message) for message in messages]
    if not rows:
        return {"rows": [], "filters": filters}
    rows.sort(key=lambda row: (formats.parse(row["startedAt"]), row["event"], "count" not in row))
    # A filtered timeline is zoomed to its rows.
    starts = [row["startedAt"] for row in rows]
    ends = [row["endedAt"] or line["last"] for row in rows]
    begin = min(map(formats.parse, starts if filters else [line["first"], *starts]))
    end = max(map(formats.parse, ends if filters else [line["last"], *ends]))
    seconds = max((end - begin).total_seconds(), 0.001)

    def position(text: str) -> int:
        return round(_WIDTH * (formats.parse(text) - begin).total_seconds() / seconds)

    bars = []
    for row, start, stop in zip(rows, starts, ends, strict=True):
        x = min(position(start), _WIDTH - _MIN_BAR)
        bars.append({**row, "x": x, "width": max(position(stop) - x, _MIN_BAR)})
    return {
        "rows": bars,
        "filters": filters,
        "next": line["next"],
        "begin": begin.isoformat(),
        "end": end.isoformat(),
        "is_open": any(row["endedAt"] is None for row in rows),
        "ticks": [formats.span(seconds * number / _TICKS) for number in range(1, _TICKS)],
    }


def _group(group: Mapping[str, Any]) -> dict[str, Any]:
    """Return the row of a group, whose failed spans have rows of their own."""
    status = "running" if group["running"] else "failed" if group["failed"] == group["count"] else "succeeded"
    return {**group, "status": status}


def _message(message: Mapping[str, Any]) -> dict[str, Any]:
    status = {"received": "succeeded", "refused": "failed", "failed": "failed"}.get(
        message["state"], "waiting"
    )
    return {**message, "status": status, "event": 0, "startedAt": message["at"], "endedAt": message["at"]}
