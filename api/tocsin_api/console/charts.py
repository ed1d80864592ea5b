"""Geometry of the chart of runs and failures over time. `parts.run_chart` draws it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlencode

from tocsin.model.status import RunStatus
from tocsin_api.console import formats
from tocsin_api.console.api_client import GetRequest
from tocsin_api.console.page import Page

HOUR = timedelta(hours=1)
HEIGHT = 100
MIN_HEIGHT = 5  # a single failure among thousands of runs must be visible
MIN_COLUMNS = 3
MAX_COLUMNS = 31


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """Runs of an hour, or of several."""

    label: str
    title: str
    link: str
    runs: int
    failed: int
    height: int
    failed_height: int


def start_of(page: Page, span: timedelta) -> datetime:
    """Return the start of a span that ends now. One of several hours begins at a full hour, like its columns."""
    start = (page.clock.now - span).astimezone(page.clock.zone)
    return (start if span <= HOUR else start.replace(minute=0, second=0, microsecond=0)).astimezone(UTC)


def hours_request(page: Page, span: timedelta, *filters: tuple[str, Any]) -> GetRequest:
    """Return the request for the counts of each hour in a span that ends now."""
    hours = [("from", start_of(page, span).isoformat()), ("hours", span // HOUR + 1)]
    return GetRequest("/runs/hours", [*filters, *hours, ("partial", "true")])


def run_columns(
    clock: formats.Clock, hours: list[dict[str, Any]], filters: Mapping[str, str]
) -> list[Column]:
    """Return a column for each hour, or for each group of hours; none if there are no runs."""
    step = next(step for step in (1, 6, 24) if len(hours) <= step * MAX_COLUMNS)
    groups = [hours[first : first + step] for first in range(0, len(hours), step)]
    totals = [sum(sum(hour["counts"].values()) for hour in group) for group in groups]
    if len(groups) < MIN_COLUMNS or not (highest := max(totals)):
        return []

    def height(count: int) -> int:
        return max(round(HEIGHT * count / highest), MIN_HEIGHT) if count else 0

    columns = []
    for group, total in zip(groups, totals, strict=True):
        start = formats.parse(group[0]["time"])
        local = start.astimezone(clock.zone)
        failed = sum(hour["counts"].get(RunStatus.FAILED, 0) for hour in group)
        columns.append(
            Column(
                label=f"{local:%H:%M}" if step == 1 else f"{local.day} {local:%b}",
                title=f"{clock.day(local)}{local:%H:%M}: {formats.plural(total, 'run')}, {failed:,} failed",
                link=_link(filters, start, start + len(group) * HOUR),
                runs=total,
                failed=failed,
                height=height(total),
                failed_height=height(failed),
            )
        )
    return columns


def _link(filters: Mapping[str, str], start: datetime, end: datetime) -> str:
    query = {**filters, "from": f"{start:%Y-%m-%dT%H:%M:%SZ}", "to": f"{end:%Y-%m-%dT%H:%M:%SZ}"}
    return f"runs?{urlencode({name: value for name, value in query.items() if value})}"
