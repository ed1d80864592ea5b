"""Times as people type them: `2027-03-25`, `2027-03-25T07:00`, `07:00`, `yesterday`, `yesterday 07:00`, `now`. Pure.

Parsing and resolving are separate steps, because the time zone is that of a job, which is read later.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta

from tocsin.errors import ScheduleError
from tocsin.schedules.exclusions import local_day
from tocsin.schedules.local import YEARS, first_moment, resolve_wall
from tocsin.schedules.values import day_or_none, wall_or_instant
from tocsin.schedules.zones import zone_named

TypedTime = datetime | date | str  # a text is relative to the current time
_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}
_CLOCK = r"([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?"
_RELATIVE = re.compile(rf"({'|'.join(_DAYS)})?(?:(?:^| ){_CLOCK})?")


def parse_time(text: str) -> TypedTime:
    """Return a date, a time with or without an offset, or a relative time in lower case. Raises ScheduleError."""
    lower = text.strip().lower()
    if lower == "now" or (lower and _RELATIVE.fullmatch(lower)):
        return lower
    try:
        return day_or_none(lower) or wall_or_instant("time", text)
    except ScheduleError:
        raise ScheduleError(
            code="instant_syntax",
            field="time",
            detail=f"`{text[:60]}` is not a valid date or time",
            fix="write a date or time such as 2027-03-25, 2027-03-25T07:00, 07:00, yesterday or now",
        ) from None


def absolute(typed: TypedTime, zone: str, now: datetime) -> datetime | date:
    """Return a relative time as a local date or time; a time of day alone is the latest one until `now`."""
    if not isinstance(typed, str):
        return typed
    if (match := _RELATIVE.fullmatch(typed)) is None:
        return now
    word, hour, minute, second = match.groups()
    day = local_day(zone, now) + timedelta(days=_DAYS[word or "today"])
    if hour is None:
        return day
    wall = datetime.combine(day, time(int(hour), int(minute), int(second or 0)))
    is_ahead = word is None and resolve_wall(zone_named(zone), wall, gap=None, fold=None) > now
    return wall - timedelta(days=1) if is_ahead else wall


def bounds_of(typed: TypedTime, zone: str, now: datetime) -> tuple[datetime, datetime]:
    """Return the first and the last instant of a day, or the instant of a time twice. Raises ScheduleError."""
    moment = absolute(typed, zone, now)
    if moment.year not in YEARS:
        raise ScheduleError(
            code="instant_syntax",
            field="time",
            detail=f"the year {moment.year} is out of range",
            fix=f"choose a time in the years {YEARS[0]} to {YEARS[-1]}",
        )
    if isinstance(moment, datetime):
        instant = moment if moment.tzinfo else resolve_wall(zone_named(zone), moment, gap=None, fold=None)
        return instant, instant
    return first_moment(zone, moment), first_moment(zone, moment + timedelta(days=1)) - timedelta.resolution


def preview_start(typed: TypedTime, zone: str, now: datetime) -> datetime:
    """Return the instant after which a preview begins; that of a day includes its midnight."""
    first, last = bounds_of(typed, zone, now)
    return first if first == last else first - timedelta.resolution
