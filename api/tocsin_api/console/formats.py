"""Formatting of times, durations and numbers. All times on a page are formatted by the same `Clock`."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
from markupsafe import Markup

_ZONE = re.compile(r"[A-Za-z][A-Za-z0-9_+/-]{1,63}")
_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))
_DAY = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class Clock:
    """Current time, and the time zone of the browser."""

    now: datetime
    zone: ZoneInfo
    name: str

    def time(self, text: str | None, seconds: bool = False) -> Markup:
        """Return a time of the API as an HTML element: the time of day, with the date unless it is today."""
        if not text:
            return Markup('<span class="none">–</span>')
        local = parse(text).astimezone(self.zone)
        clock = f"{local:%H:%M:%S}" if seconds else f"{local:%H:%M}"
        shown = f"{self.day(local)}{clock}"
        title = f"{local:%Y-%m-%d %H:%M:%S} {self.name} (UTC{local:%z})"
        return Markup('<time datetime="{}" title="{}">{}</time>').format(text, title, shown)

    def of_day(self, text: str) -> str:
        """Return the time of day as plain text, with seconds."""
        return f"{parse(text).astimezone(self.zone):%H:%M:%S}"

    def bound(self, word: str, text: str) -> str:
        """Return a filter such as `from yesterday 14:00`; the text as it is, unless it is a time with an offset."""
        try:
            at = datetime.fromisoformat(text)
            local = at.astimezone(self.zone)
        except ValueError, OverflowError:
            return f"{word} {text}"
        return f"{word} {self.day(local)}{local:%H:%M}" if at.tzinfo else f"{word} {text}"

    def day(self, local: datetime) -> str:
        """Return the date as a prefix for the time of day; empty for today."""
        today = self.now.astimezone(self.zone).date()
        if local.date() == today:
            return ""
        if local.date() == today + _DAY:
            return "tomorrow "
        if local.date() == today - _DAY:
            return "yesterday "
        return f"{local.day} {local:%b} " if local.year == today.year else f"{local.day} {local:%b %Y} "

    def between(self, start: str, end: str | None) -> float:
        """Return the seconds from `start` to `end`, or to now if there is no end."""
        return ((parse(end) if end else self.now) - parse(start)).total_seconds()

    def ago(self, text: str | None) -> Markup:
        """Return a time relative to now: `3 min ago`, `in 2 h`."""
        if not text:
            return Markup("")
        at = parse(text)
        seconds = (self.now - at).total_seconds()
        distance = (
            "now"
            if abs(seconds) < 1
            else f"{span(seconds, 1)} ago"
            if seconds > 0
            else f"in {span(-seconds, 1)}"
        )
        title = f"{at.astimezone(self.zone):%Y-%m-%d %H:%M:%S} {self.name}"
        return Markup('<time datetime="{}" title="{}">{}</time>').format(text, title, distance)


def clock(now: datetime, name: str) -> Clock:
    """Return a clock for the time zone that the browser reported; UTC if the zone is unknown."""
    if _ZONE.fullmatch(name) and name != "UTC":
        try:
            return Clock(now, ZoneInfo(name), name)
        except KeyError, ValueError, OSError:  # unknown zone, or a directory such as `Europe`
            pass
    return Clock(now, ZoneInfo("UTC"), "UTC")


def parse(text: str) -> datetime:
    """Parse a time from a response of the API."""
    return datetime.fromisoformat(text).astimezone(UTC)


def span(seconds: float | None, parts: int = 2) -> str:
    """Return a duration in its largest units: `30 ms`, `3.4 s`, `2 min 5 s`."""
    if seconds is None:
        return "–"
    if seconds < 1:
        return f"{max(seconds, 0) * 1000:.0f} ms"
    if seconds < 10 and parts > 1:
        return f"{seconds:.1f} s"
    remainder = round(seconds)
    units = []
    for size, unit in _UNITS:
        count, remainder = divmod(remainder, size)
        if count:
            units.append(f"{count} {unit}")
        elif units:
            break
    return " ".join(units[:parts])


def pretty(value: Any) -> str:
    """Return a value as indented JSON; strings are returned unchanged."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, indent=2)


def indented(text: str) -> str:
    """Return a JSON document on several lines, with its numbers and strings as written; any other text unchanged."""
    try:
        return msgspec.json.format(text, indent=2) if text.startswith(("{", "[")) else text
    except msgspec.DecodeError, RecursionError:
        return text


def number(value: float) -> str:
    """Return a number with thousands separators."""
    return f"{value:,}"


def plural(count: int, noun: str, many: str | None = None, complete: bool = True) -> str:
    """Return `1 run`, `2 runs`, or `10,000+ runs` if not all were counted."""
    return f"{count:,}{'' if complete else '+'} {noun if count == 1 else many or noun + 's'}"


def short(count: int) -> str:
    """Return an abbreviated number: `950`, `1.2k`, `34k`, `5M`."""
    for unit, letter in ((1_000_000, "M"), (1_000, "k")):
        if count >= unit:
            return (
                f"{count / unit:.1f}".removesuffix(".0") + letter
                if count < 10 * unit
                else f"{count // unit}{letter}"
            )
    return str(count)


def size(count: int) -> str:
    """Return a number of bytes: `812 bytes`, `3.4 kB`."""
    if count < 1000:
        return plural(count, "byte")
    return f"{count / 1000:.1f} kB" if count < 1_000_000 else f"{count / 1_000_000:.1f} MB"
