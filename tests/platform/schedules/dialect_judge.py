"""Slow reference for other schedulers' dialects: it parses their syntax and tests each day of a period.

It shares no code with the implementation and assumes valid input. Times are in UTC, so there are no clock changes.
Rules: Quartz and EventBridge count weekdays from 1 = Sunday and wrap ranges; Jenkins requires both day fields to
match, and its `H` matches any value here, so a caller can only check whether a time is possible.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from itertools import islice, product

_MONTHS = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"]
_DAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]
_SPANS = {
    "second": (0, 59),
    "minute": (0, 59),
    "hour": (0, 23),
    "day": (1, 31),
    "month": (1, 12),
    "weekday": (1, 7),
}


def _number(field: str, text: str) -> int:
    names = {"month": _MONTHS, "weekday": _DAYS}.get(field, [])
    return names.index(text) + 1 if text in names else int(text)


def _values(field: str, text: str) -> set[int]:
    low, high = _SPANS[field]
    values: set[int] = set()
    for item in text.split(","):
        span, _, step = item.partition("/")
        first, _, last = span.partition("-")
        if not first.strip("*?H") or first.startswith("H("):
            start, end = low, high
        else:
            start = _number(field, first)
            end = _number(field, last) if last else high if step else start
        at = start
        while at <= (end if end >= start else end + high - low + 1):
            values.add((at - low) % (high - low + 1) + low)
            at += int(step or 1)
    return values


def _last_of(day: date) -> date:
    return (day.replace(day=28) + timedelta(days=4)).replace(day=1) - timedelta(days=1)


def _workday(day: date) -> date:
    """The nearest day from Monday to Friday in the same month."""
    near = (day + timedelta(days=n) for n in (0, -1, 1, -2, 2))
    return next(at for at in near if at.month == day.month and at.weekday() < 5)


def _by_day(text: str, day: date) -> bool:
    last = _last_of(day)
    for item in text.split(","):
        base = item.removesuffix("W")
        if base.startswith("L"):
            named = last - timedelta(days=int(base[2:] or 0))
        elif item.endswith("W"):
            if int(base) > last.day:
                continue
            named = day.replace(day=int(base))
        else:
            if day.day in _values("day", item):
                return True
            continue
        if (_workday(named) if item.endswith("W") else named) == day:
            return True
    return False


def _by_name(text: str, day: date) -> bool:
    number = day.isoweekday() % 7 + 1
    name, _, week = text.partition("#")
    if week:
        return _number("weekday", name) == number and (day.day + 6) // 7 == int(week)
    if text == "L":
        return number == 7
    if text.endswith("L"):
        return _number("weekday", text[:-1]) == number and (day + timedelta(days=7)).month != day.month
    return number in _values("weekday", text)


def quartz(text: str, start: datetime) -> Iterator[datetime]:
    """Compute the times after `start` for six or seven fields (seconds first), from the expression's first year."""
    second, minute, hour, day, month, weekday, *year = text.upper().split()
    years = year[0] if year and year[0] not in "*?" else ""
    at = date(int(years), 1, 1) if years else start.date()
    clock = [
        time(h, m, s)
        for h, m, s in product(
            sorted(_values("hour", hour)),
            sorted(_values("minute", minute)),
            sorted(_values("second", second)),
        )
    ]
    while not years or at.year == int(years):
        if at.month in _values("month", month) and _by_day(day, at) and _by_name(weekday, at):
            times = (datetime.combine(at, value, UTC) for value in clock)
            yield from (when for when in times if when > start or years)
        at += timedelta(days=1)


def eventbridge(text: str, start: datetime) -> Iterator[datetime]:
    """The times of `cron(…)` after `start`."""
    return quartz("0 " + text.removeprefix("cron(").removesuffix(")"), start)


def jenkins_allows(text: str, when: datetime) -> bool:
    """Whether a time is possible for five fields with `H`."""
    minute, hour, day, month, weekday = text.split()
    # Jenkins counts weekdays from 0 = Sunday; 7 is Sunday as well.
    names = {(int(value) % 7) for item in weekday.split(",") if item[0] not in "*H" for value in _range(item)}
    return (
        _fits("minute", minute, when.minute)
        and _fits("hour", hour, when.hour)
        and _fits("day", day, when.day)
        and _fits("month", month, when.month)
        and (not names or when.isoweekday() % 7 in names)
    )


def _range(item: str) -> range:
    first, _, last = item.partition("-")
    return range(int(first), int(last or first) + 1)


def _fits(field: str, text: str, value: int) -> bool:
    if text.startswith("H("):
        low, high = text[2 : text.index(")")].split("-")
        return int(low) <= value <= int(high)
    return value in _values(field, text.partition("/")[0] if text.startswith("H") else text)


def first(times: Iterator[datetime], count: int) -> list[datetime]:
    return list(islice(times, count))
