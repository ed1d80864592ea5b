"""Warnings about steps that do not divide their field, and about a star in minutes that runs 60 times."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta

from tocsin.schedules.advice.warning import ScheduleWarning, with_fields
from tocsin.schedules.cron import CronTable
from tocsin.schedules.model import CronSchedule
from tocsin.schedules.values import duration

_DAY = timedelta(days=1)
_STEP = re.compile(r"\*/([0-9]+)")
# name of the field in `with_fields`, plural in words, values, the unit of `every` and its size
_SIZES = (
    ("second", "seconds", 60, "s", 1),
    ("minute", "minutes", 60, "m", 1),
    ("hour", "hours", 24, "h", 1),
    ("day", "days", 31, "h", 24),
    ("month", "months", 12, "", 0),
    ("weekday", "weekdays", 7, "", 0),
)


def uneven_steps(schedule: CronSchedule) -> Iterator[ScheduleWarning]:
    """Warn about `*/7` in minutes: 0, 7, … 56, and 0 again only 4 minutes later."""
    table = schedule.plan.table
    for position, (name, plural, size, unit, length) in enumerate(_SIZES):
        field = table.fields[position]
        match = _STEP.fullmatch(field.text)
        if match is None or (position == 1 and len(table.fields[2].values()) == 1):
            continue  # a single hour has no wrap
        step = int(match[1])
        if not 1 < step < size or (size % step == 0 and name != "day"):
            continue
        values = field.values()
        wrap = values[0] + size - values[-1]
        if name == "day":
            distance = f"{wrap} day{'s' if wrap > 1 else ''} or more when a month ends"
        else:
            distance = f"{wrap} {plural if wrap > 1 else name} at the wrap"
        yield ScheduleWarning(
            code="uneven_step",
            field="cron",
            detail=f"`{field.text}` in {plural} ends at {values[-1]} and starts again at {values[0]}: {distance}",
            fix=_even(
                table, position, size, step, _steady(schedule, f"{step * length}{unit}") if unit else ""
            ),
        )


def _steady(schedule: CronSchedule, every: str) -> str:
    """Return the interval if it has the same local times each day; otherwise "", because it would cause a warning."""
    interval = duration("every", every, low=timedelta(0), high=timedelta(days=31))
    same = not _DAY % interval or (not interval % _DAY and schedule.time_zone == "UTC")
    return every if same else ""


def _even(table: CronTable, position: int, size: int, step: int, every: str) -> str:
    """Return steps near this one that divide the field, and a constant interval if it is equivalent."""
    name = _SIZES[position][0]
    suggestions = []
    # Without the star, the day fields would no longer both have to match.
    both = "" if "*" in (table.fields[3].text, table.fields[5].text) else " with `dayMatch: all`"
    later_fields = [field for n, field in enumerate(table.fields) if n > position]
    fixed = [field for n, field in enumerate(table.fields) if n < position]
    if name == "weekday":
        suggestions.append(
            f"`{with_fields(table, weekday=f'1-5/{step}')}`{both} for days that are not consecutive"
        )
    elif name != "day":
        divisors = [n for n in range(2, size // 2 + 1) if size % n == 0]
        divisors_near = [*[n for n in divisors if n < step][-1:], *[n for n in divisors if n > step][:1]]
        suggestions += [f"`{with_fields(table, **{name: f'*/{n}'})}`" for n in divisors_near]
    if (
        every
        and all(field.text == "*" for field in later_fields)
        and all(len(f.values()) == 1 for f in fixed)
    ):
        suggestions.append(f"`every: {every}` for a constant interval")
    if not suggestions:
        suggestions.append(
            f"`{with_fields(table, day=f'1-31/{step}')}`{both} if exactly these days are intended"
        )
    return "write " + " or ".join(suggestions)


def every_minute(schedule: CronSchedule) -> Iterator[ScheduleWarning]:
    """Warn about `* 5 * * *`: it runs 60 times from 05:00 to 05:59 instead of once at 05:00."""
    table = schedule.plan.table
    second, minute, hour, day, _, weekday = table.fields
    if minute.text != "*":
        return
    hours = len(hour.values())
    seconds = second.values()
    first_second = second.text if len(seconds) == 1 else str(seconds[0])
    if hours < 24 and _single(hour.text):
        times = 60
        once = with_fields(table, second=first_second, minute="0")
        period = (
            f"of {'the hour' if hours == 1 else 'each hour'} {', '.join(f'{h:02}' for h in hour.values())}"
        )
        frequency = "once" if hours == 1 else "once in each"
    elif hour.text == "*" and ((_single(day.text) and day.mask) or (_single(weekday.text) and weekday.mask)):
        times = 1440
        once = with_fields(table, second=first_second, minute="0", hour="0")
        period = "of the day"
        frequency = "once a day"
    else:
        return
    yield ScheduleWarning(
        code="every_minute",
        field="cron",
        detail=f"`*` in minutes: every minute {period}, {times * len(seconds)} times"
        + (" each" if hours > 1 and times == 60 else "")
        + (" (seconds are the first of six fields)" if table.resolution == 1 else ""),
        fix=f"write `{once}` for {frequency}",
    )


def _single(text: str) -> bool:
    """Return whether the field has only single values or a star with a step; a range is intentional."""
    return all(re.fullmatch(r"[0-9]+|\*/[2-9][0-9]*", item) for item in text.split(","))
