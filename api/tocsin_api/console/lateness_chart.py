"""Geometry of the chart of lateness and waiting runs. `lateness_chart.html` draws it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from tocsin_api.console import formats

HEIGHT = 48
MIN_HEIGHT = 3  # a single late run must be visible next to thousands
# Lowest values at the top of the scales, so that one slightly late run does not look like an outage.
MIN_LATENESS_SCALE, MIN_WAITING_SCALE = 60, 10
TICK_MINUTES = 30
_TICK_MARGIN = 12  # minutes at each end of the axis in which a label has no room


@dataclass(frozen=True, slots=True)
class Series:
    """Highest value, and the SVG path of the bars; each minute is one unit wide."""

    peak: int
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LatenessChart:
    """Both series, and the latest period in which runs were late in every minute."""

    lateness: Series
    waiting: Series
    titles: dict[int, str]  # by the position of the minute
    ticks: dict[int, str]
    first_late: str | None  # None: the period began before the chart
    last_late: str


def build(clock: formats.Clock, minutes: Sequence[Mapping[str, Any]]) -> LatenessChart | None:
    """Return the chart of the items of `GET /runs/lateness`; None if no run was late."""
    late = {position: minute for position, minute in enumerate(minutes) if minute["waiting"]}
    if not late:
        return None
    times = [formats.parse(minute["time"]).astimezone(clock.zone) for minute in minutes]
    last = max(late)
    *_, first = takewhile(late.__contains__, range(last, -1, -1))
    return LatenessChart(
        lateness=_series(
            {position: minute["latenessSec"] for position, minute in late.items()}, MIN_LATENESS_SCALE
        ),
        waiting=_series(
            {position: minute["waiting"] for position, minute in late.items()}, MIN_WAITING_SCALE
        ),
        titles={
            position: f"{times[position]:%H:%M}: {formats.plural(minute['waiting'], 'run')} waiting, "
            f"up to {formats.span(minute['latenessSec'])} late"
            for position, minute in late.items()
        },
        ticks={
            position: f"{time:%H:%M}"
            for position, time in enumerate(times)
            if time.minute % TICK_MINUTES == 0 and _TICK_MARGIN <= position < len(times) - 2 * _TICK_MARGIN
        },
        first_late=minutes[first]["time"] if first else None,
        last_late=minutes[last]["time"],
    )


def _series(values: Mapping[int, int], min_scale: int) -> Series:
    peak = max(values.values())
    scale = max(peak, min_scale)
    bars = (
        f"M{position} {HEIGHT}V{HEIGHT - max(round(HEIGHT * value / scale), MIN_HEIGHT)}h1V{HEIGHT}z"
        for position, value in values.items()
    )
    return Series(peak, "".join(bars))
