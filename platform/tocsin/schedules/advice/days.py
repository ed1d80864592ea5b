"""Warnings about days: day fields that are OR-ed, months without a matching day, leap days."""

from __future__ import annotations

import calendar
from collections.abc import Iterator
from datetime import datetime
from zoneinfo import ZoneInfo

from tocsin.errors import ScheduleError
from tocsin.schedules.advice.warning import ScheduleWarning, name_of, with_fields
from tocsin.schedules.cron import MONTH_LENGTHS, CronTable, parse_cron
from tocsin.schedules.describe import ORDINALS, join_words
from tocsin.schedules.evaluate import next_after
from tocsin.schedules.fields import Field
from tocsin.schedules.kinds import MONTH_NAMES, WEEKDAY_NAMES
from tocsin.schedules.model import CronSchedule

_CYCLE = range(2001, 2029)  # weekdays and leap years repeat after 28 years


def either_day(schedule: CronSchedule) -> Iterator[ScheduleWarning]:
    """Warn about `0 4 8-14 * MON`: crontab combines the day fields with "or", which is rarely intended."""
    table = schedule.plan.table
    day, month, weekday = table.fields[3:]
    if not table.either_day:
        return
    all_days = len(day.values()) == 31
    all_weekdays = len(weekday.values()) == 7
    if all_days or all_weekdays:
        if not all_weekdays:
            yield _no_effect(weekday, day, with_fields(table, day="*"))
        elif not all_days:
            yield _no_effect(day, weekday, with_fields(table, weekday="*"))
        return
    matching = [_count(table, year, m) for year in _CYCLE for m in month.values()]
    days = round(sum(matching) / len(matching))
    often = f"{days} day{'' if days == 1 else 's'} a month"
    detail = f"day of month OR day of week: a day that matches either is enough, about {often}"
    if nth := _nth(day, weekday):
        word, text = nth
        names = join_words([WEEKDAY_NAMES[d] for d in weekday.values()])
        fix = f"write `{with_fields(table, day='*', weekday=text)}` for the {word} {names} of the month"
        fix += ", or create two jobs if either day is intended"
    else:
        fix = _both(schedule.expression)
    yield ScheduleWarning(code="either_day", field="cron", detail=detail, fix=fix)


def _no_effect(field: Field, full: Field, alone: str) -> ScheduleWarning:
    """Return the warning about a day field without effect, because the other one matches every day."""
    return ScheduleWarning(
        code="either_day",
        field="cron",
        detail=f"day of month OR day of week: `{full.text}` matches every day, so `{field.text}` has no effect",
        fix=f"write `{alone}` if only that one is intended",
    )


def _both(expression: str) -> str:
    """Return how to write that both day fields must match, if there is such a day."""
    try:
        table = parse_cron(expression, both_days=True)
    except ScheduleError:
        return "write two jobs, one for each day field, because no day matches both"
    simplified = _simplified(table)
    both = f"write `{simplified[1]}`" if simplified else "add `dayMatch: all`"
    return f"{both} if both must match, or create two jobs if either is intended"


def _count(table: CronTable, year: int, month: int) -> int:
    first, length = calendar.monthrange(year, month)
    return table.day_masks[length - 28][(first + 1) % 7].bit_count()


def _nth(day: Field, weekday: Field) -> tuple[str, str] | None:
    """Return the week that seven consecutive days stand for, and the weekday field for it."""
    plain = weekday.mask and not weekday.last and not any(weekday.nth)
    values = day.values()
    special = day.from_last or day.workdays or day.last_workdays
    if not plain or special or len(values) != 7 or values[-1] - values[0] != 6:
        return None
    if values[0] % 7 == 1:
        week = values[0] // 7 + 1
        return ORDINALS[week], ",".join(f"{name_of(d)}#{week}" for d in weekday.values())
    if values[-1] == 31:
        return "last", ",".join(f"{name_of(d)}L" for d in weekday.values())
    return None


def nth_weekday(schedule: CronSchedule) -> Iterator[ScheduleWarning]:
    """Warn about `5 4 */100,1-7 * MON`, which means the first Monday and has a simpler form."""
    if simplified := _simplified(schedule.plan.table):
        text, expression = simplified
        yield ScheduleWarning(
            code="nth_weekday",
            field="cron",
            detail=f"both day fields must match here; `{text}` means the same",
            fix=f"write `{expression}`, which is easier to read",
        )


def _simplified(table: CronTable) -> tuple[str, str] | None:
    """Return the weekday field and the expression that mean the same without the day of month."""
    day, _, weekday = table.fields[3:]
    if table.either_day or day.text == "*" or weekday.text == "*" or not weekday.mask:
        return None
    for end in [*(f"#{week}" for week in range(1, 6)), "L"]:
        text = ",".join(f"{name_of(d)}{end}" for d in weekday.values())
        expression = with_fields(table, day="*", weekday=text)
        if parse_cron(expression).day_masks == table.day_masks:
            return text, expression
    return None


def missing_months(schedule: CronSchedule, now: datetime) -> Iterator[ScheduleWarning]:
    """Warn about missing months: `0 0 31 * *` skips months, `0 0 29 2 *` years, a fifth weekday both."""
    table = schedule.plan.table
    day, month, weekday = table.fields[3:]
    none = [m for m in month.values() if not any(_matches(table, n) for n in MONTH_LENGTHS[m])]
    leap = 2 in month.values() and _matches(table, 29) and not _matches(table, 28)
    last = with_fields(table, day="L") if day.mask and weekday.text == "*" else ""
    if leap and month.values() == (2,):
        following = next_after(schedule, now)
        when = f", next on {following.astimezone(ZoneInfo(schedule.time_zone)):%Y-%m-%d}" if following else ""
        yield ScheduleWarning(
            code="leap_day",
            field="cron",
            detail=f"29 February comes every four years{when}",
            fix=f"write `{last}` for the last day of February" if last else "write a day that every year has",
        )
    elif day.text == "*" and any(weeks >> 5 & 1 for weeks in weekday.nth) and not weekday.mask:
        text = ",".join(f"{name_of(d)}L" for d, weeks in enumerate(weekday.nth) if weeks >> 5 & 1)
        yield ScheduleWarning(
            code="not_every_month",
            field="cron",
            detail="only four or five months a year have the same weekday five times",
            fix=f"write `{with_fields(table, weekday=text)}` for the last one of every month",
        )
    elif none or leap:
        names = [MONTH_NAMES[m - 1] for m in none]
        missing = f"never in {join_words(names)}" if none else ""
        missing += (", and " if none and leap else "") + ("in February only in leap years" if leap else "")
        yield ScheduleWarning(
            code="not_every_month",
            field="cron",
            detail=f"not every month has such a day: {missing}",
            fix=f"write `{last}` for the last day of every month"
            if last
            else "write a day that all of them have",
        )


def _matches(table: CronTable, length: int) -> bool:
    return any(table.day_masks[length - 28])
