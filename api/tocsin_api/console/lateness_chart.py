"""Geometry of the chart of lateness and waiting runs. `lateness_chart.html` draws it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any
from urllib.parse import urlencode

from tocsin_api.console import formats
from tocsin_api.console.page import NOTICE, Page

HEIGHT = 48
MIN_HEIGHT = 3  # a single late run must be visible next to thousands
# Lowest values at the top of the scales, so that one slightly late run does not look like an outage.
MIN_LATENESS_SCALE = 60
MIN_WAITING_SCALE = 10
# Minutes that the chart can show, each with the minutes between two labels. The API returns the longest span.
SPANS = {15: 2, 60: 10, 180: 30}
_TICK_MARGIN = 0.06  # part of the axis at its start in which a label has no room; twice as much at its end
_LEAD = 2  # minutes that are shown before an incident


@dataclass(frozen=True, slots=True)
class Series:
    """Highest value, and the SVG path of the bars; each minute is one unit wide."""

    peak: int
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LatenessChart:
    """Both series, and the latest period in which runs were late in every minute."""

    minutes: int  # the span that is shown
    span_links: dict[int, str]  # by minutes
    lateness: Series
    waiting: Series
    titles: dict[int, str]  # by the position of the minute
    ticks: dict[int, str]
    first_late: str | None  # None: the period began before the chart
    last_late: str


def build(page: Page, history: Sequence[Mapping[str, Any]]) -> LatenessChart | None:
    """Return the chart of the items of `GET /runs/lateness`; None if no run was late.

    Unless the URL has a span, the chart has the shortest one that contains the latest incident.
    """
    late_positions = {position for position, minute in enumerate(history) if minute["waiting"]}
    if not late_positions:
        return None
    last = max(late_positions)
    *_, first = takewhile(late_positions.__contains__, range(last, -1, -1))
    fitting = next((span for span in SPANS if span >= len(history) - first + _LEAD), max(SPANS))
    span = next((span for span in SPANS if str(span) == page.request.query_params.get("chart")), fitting)
    minutes = history[-span:]
    late = {position: minute for position, minute in enumerate(minutes) if minute["waiting"]}
    times = [formats.parse(minute["time"]).astimezone(page.clock.zone) for minute in minutes]
    query = {name: value for name, value in page.query if name != NOTICE}
    return LatenessChart(
        minutes=span,
        span_links={choice: f"?{urlencode(query | {'chart': choice})}" for choice in SPANS},
        lateness=_series(
            {position: minute["latenessSec"] for position, minute in late.items()}, MIN_LATENESS_SCALE
        ),
        waiting=_series(
            {position: minute["waiting"] for position, minute in late.items()}, MIN_WAITING_SCALE
        ),
        titles={
            position: f"{times[position]:%H:%M}: {formats.plural(minute['waiting'], 'late run')}, "
            f"by up to {formats.span(minute['latenessSec'])}"
            for position, minute in late.items()
        },
        ticks={
            position: f"{time:%H:%M}"
            for position, time in enumerate(times)
            if time.minute % SPANS[span] == 0 and _TICK_MARGIN <= position / span < 1 - 2 * _TICK_MARGIN
        },
        first_late=history[first]["time"] if first else None,
        last_late=history[last]["time"],
    )


def _series(values: Mapping[int, int], min_scale: int) -> Series:
    peak = max(values.values(), default=0)
    scale = max(peak, min_scale)
    bars = (
        f"M{position} {HEIGHT}V{HEIGHT - max(round(HEIGHT * value / scale), MIN_HEIGHT)}h1V{HEIGHT}z"
        for position, value in values.items()
    )
    return Series(peak, "".join(bars))
