"""Formatting of times and durations.

Relative times include the time in the job's zone, such as `in 3h (02:30 CET)`, with the weekday if it is not today,
or the date if it is more than a week away. Zones come from the tzdata package, as in the scheduler, not from the
host.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib import resources
from typing import Any
from zoneinfo import ZoneInfo

from tocsin.ids import format_job_id, parse_run_id
from tocsin.model.duration import UNITS, span
from tocsin_cli.options import TimeMode

__all__ = ["span"]


@cache
def zone_of(name: str | None) -> ZoneInfo:
    """Return the zone of that name; UTC for None and unknown names."""
    try:
        data = resources.files("tzdata").joinpath("zoneinfo", *(name or "UTC").split("/"))
        with data.open("rb") as file:
            return ZoneInfo.from_file(file, key=name or "UTC")
    except OSError, ValueError:
        return zone_of("UTC")


def parse_instant(text: str) -> datetime:
    """Parse a time of the API as an aware UTC datetime."""
    return datetime.fromisoformat(text).astimezone(UTC)


def distance(instant: datetime, now: datetime) -> str:
    """Format the distance between two times in one unit, rounded down: `in 3h`, `5m ago`, `now`."""
    seconds = (instant - now).total_seconds()
    size = abs(seconds)
    if size < 1:
        return "now"
    unit, length = next((unit, length) for unit, length in UNITS if size >= length)
    text = f"{int(size // length)}{unit}"
    return f"in {text}" if seconds > 0 else f"{text} ago"


def wall(instant: datetime, zone: ZoneInfo) -> str:
    """Format a time with date and zone abbreviation: `2026-03-29 03:00:00 CEST`."""
    return instant.astimezone(zone).strftime("%Y-%m-%d %H:%M:%S %Z")


def exact_wall(instant: datetime, zone: ZoneInfo) -> str:
    """Format a time like `wall`, with milliseconds if there are any."""
    text = wall(instant, zone)
    return f"{text[:19]}.{instant.microsecond // 1000:03}{text[19:]}" if instant.microsecond else text


def short_wall(instant: datetime, now: datetime, zone: ZoneInfo) -> str:
    """Format a time with its zone, and with the weekday or the date if it is not today."""
    local = instant.astimezone(zone)
    today = now.astimezone(zone).date()
    clock = local.strftime("%H:%M:%S %Z" if local.second else "%H:%M %Z")
    if local.date() == today:
        return clock
    within_week = abs(local.date() - today) < timedelta(days=7)
    return local.strftime("%a " if within_week else "%Y-%m-%d ") + clock


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """Format of times in the output of a command, and the current time for relative ones."""

    mode: TimeMode
    now: datetime
    zone_of_job: Callable[[str], str | None] = lambda _: None  # by the job's ID

    def column(self, key: str, zone: str | None = None) -> Callable[[Mapping[str, Any]], str]:
        """Return the column of a table that shows the time under a key of each item."""
        return lambda item: self.show(item.get(key), zone or self.zone(item))

    def zone(self, run: Mapping[str, Any]) -> str | None:
        """Return the time zone of the job of a run or a group of runs, if this format needs it."""
        if self.mode not in (TimeMode.RELATIVE, TimeMode.NOMINAL):
            return None
        key = parse_run_id(run.get("runId") or run.get("newestRunId") or run.get("oldestRunId") or "")
        job_id = run.get("jobId") or (key and format_job_id(key.job_id))
        return self.zone_of_job(job_id) if job_id else None

    def show(self, text: str | None, zone: str | None = None) -> str:
        """Format a time of the API, `-` for None; `zone` is the time zone of the job."""
        if not text:
            return "-"
        instant = parse_instant(text)
        match self.mode:
            case TimeMode.RELATIVE:
                return f"{distance(instant, self.now)} ({short_wall(instant, self.now, zone_of(zone))})"
            case TimeMode.NOMINAL:
                return wall(instant, zone_of(zone))
            case TimeMode.UTC:
                return wall(instant, zone_of("UTC"))
            case TimeMode.LOCAL:
                return instant.astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")
            case TimeMode.ISO:
                return text
