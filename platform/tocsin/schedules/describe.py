"""Describe a schedule in words: `at 02:30 on Monday to Friday, Europe/Berlin`. 24-hour clock.

The text is generated from the matching values, not from the expression, so that it cannot repeat a misunderstanding.
Weakness: English only, and long lists of values are written out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import timedelta

from tocsin.clock import EPOCH
from tocsin.schedules.cron import CronTable
from tocsin.schedules.fields import Field
from tocsin.schedules.kinds import MONTH_NAMES, WEEKDAY_NAMES
from tocsin.schedules.model import (
    AtSchedule,
    CalendarSchedule,
    CronSchedule,
    EverySchedule,
    Exclusions,
    Schedule,
    Shift,
)
from tocsin.schedules.values import duration_text, instant_text

ORDINALS = ("", "first", "second", "third", "fourth", "fifth")
_MAX_CLOCK_TIMES = 6
_MAX_DATES = 5


def describe(schedule: Schedule) -> str:
    """Return one sentence without a full stop; never empty."""
    match schedule:
        case CronSchedule():
            text = _cron(schedule.plan.table, schedule.time_zone)
        case EverySchedule():
            text = f"every {_count(schedule.interval).removeprefix('1 ')}"
            if schedule.anchor != EPOCH:
                text += f", counted from {instant_text(schedule.anchor)}"
        case AtSchedule():
            text = f"once at {instant_text(schedule.instant)}"
        case CalendarSchedule():
            # The parts have the bounds and the jitter of the whole, which are added below.
            bare = [replace(part, start=None, end=None, jitter=timedelta(0)) for part in schedule.parts]
            text = "; and ".join(describe(part) for part in bare)
            if schedule.exclusions is not None:
                text += f", except {_exclusions(schedule.exclusions)}"
    if schedule.start is not None:
        text += f", from {instant_text(schedule.start)}"
    if schedule.end is not None:
        text += f", until {instant_text(schedule.end)}"
    if schedule.jitter:
        text += f", each run up to {_count(schedule.jitter)} later"
    return text


def _cron(table: CronTable, zone: str) -> str:
    days = _days(table)
    interval = _interval(table)
    clock_times = _clock_times(table)
    times = clock_times or interval or _times(table)
    if days:
        return f"{times} {days}, {zone}"
    if clock_times:
        return f"daily {times} {zone}"
    return times if interval and zone == "UTC" else f"{times}, {zone}"


def _exclusions(exclusions: Exclusions) -> str:
    days = tuple(sorted((day - 1) % 7 for day in exclusions.weekdays))
    parts = [f"on {_runs(days, lambda day: WEEKDAY_NAMES[(day + 1) % 7])}"] if days else []
    parts += [f"on holidays of {join_words(list(exclusions.holidays))}"] if exclusions.holidays else []
    if len(exclusions.dates) > _MAX_DATES:
        parts.append(f"on {len(exclusions.dates)} other dates")
    else:
        parts += [
            dates.text.replace("..", " to ") + " of every year" * dates.yearly for dates in exclusions.dates
        ]
    if exclusions.shift is None:
        return join_words(parts)
    side = "before" if exclusions.shift is Shift.PREVIOUS else "after"
    return f"{join_words(parts)}, when it runs on the nearest allowed day {side}"


def _count(span: timedelta) -> str:
    for unit, size in (("day", 86400), ("hour", 3600), ("minute", 60), ("second", 1)):
        count, remainder = divmod(span, timedelta(seconds=size))
        if count and not remainder:
            return f"{count} {unit}{'' if count == 1 else 's'}"
    return duration_text(span)


def _clock_times(table: CronTable) -> str:
    """Return `at 06:00 and 18:00`; empty if a day has too many times to list."""
    if len(table.minutes) * len(table.seconds) > _MAX_CLOCK_TIMES:
        return ""
    tail = len(table.seconds) > 1 or table.seconds[0] > 0
    clock = [
        f"{minute // 60:02}:{minute % 60:02}" + (f":{second:02}" if tail else "")
        for minute in table.minutes
        for second in table.seconds
    ]
    return "at " + join_words(clock)


def _interval(table: CronTable) -> str:
    """Return `every 20 minutes` if the times divide the whole day evenly from midnight on; otherwise empty."""
    seconds, minutes, hours = (field.values() for field in table.fields[:3])
    if seconds != (0,):
        unit = "second"
        values = seconds
        size = 60
        all_day = len(table.minutes) == 24 * 60
    elif minutes != (0,):
        unit = "minute"
        values = minutes
        size = 60
        all_day = len(hours) == 24
    else:
        unit = "hour"
        values = hours
        size = 24
        all_day = True
    if all_day and len(values) == size:
        return f"every {unit}"
    step = _even_step(values, size)
    return f"every {step} {unit}s" if all_day and step else ""


def _times(table: CronTable) -> str:
    seconds, minutes, hours = (field.values() for field in table.fields[:3])
    text = _minute_words(minutes)
    if seconds != (0,):
        every = _even_step(seconds, 60)
        if len(seconds) == 60 and len(minutes) == 60:
            text = "every second"
        elif every and len(minutes) == 60:
            text = f"every {every} seconds"
        else:
            of = text.replace("every", "of every", 1)
            text = f"at second{_s(seconds)} {_runs(seconds, str)} {of}"
    return text + _hour_words(hours, every_minute=len(minutes) == 60)


def _minute_words(minutes: tuple[int, ...]) -> str:
    if len(minutes) == 60:
        return "every minute"
    if every := _even_step(minutes, 60):
        return f"every {every} minutes"
    return f"at minute{_s(minutes)} {_runs(minutes, str)}"


def _hour_words(hours: tuple[int, ...], *, every_minute: bool) -> str:
    if len(hours) == 24:
        return "" if every_minute else " of every hour"
    if every := _even_step(hours, 24):
        return f" of every {ORDINALS[every]} hour" if every <= 5 else f" of hours {_runs(hours, _hour)}"
    return f" of hour{_s(hours)} {_runs(hours, _hour)}"


def _hour(hour: int) -> str:
    return f"{hour:02}"


def _even_step(values: tuple[int, ...], size: int) -> int:
    """Return n if the values are 0, n, 2n … and the step divides the size; otherwise 0."""
    step = size // len(values)
    return step if 1 < step < size and values == tuple(range(0, size, step)) else 0


def _days(table: CronTable) -> str:
    day, month, weekday = table.fields[3:]
    parts = [text for text in (_day_words(day), _weekday_words(weekday)) if text]
    if len(parts) == 1 and table.either_day:
        parts = []  # `1-31` with a weekday: every day matches one of the two
    if len(parts) == 2 and not table.either_day:
        # "and" would suggest a second day on which it runs.
        joined = f"{parts[0]} when that is {parts[1].removeprefix('on ')}"
    else:
        joined = " or ".join(parts)
    if len(month.values()) < 12:
        joined += f"{' ' if joined else ''}in {_runs(month.values(), lambda month: MONTH_NAMES[month - 1])}"
    return joined


def _day_words(day: Field) -> str:
    if len(day.values()) == 31:
        return ""
    parts = [f"day{_s(day.values())} {_runs(day.values(), str)}"] if day.mask else []
    counted = [number for number in range(31) if day.from_last >> number & 1]
    parts += [f"the {_ordinal(number + 1)}-to-last day" if number else "the last day" for number in counted]
    for number in range(32):
        if day.workdays >> number & 1:
            parts.append(f"the working day nearest to day {number}")
        if day.last_workdays >> number & 1:
            last = f"the {_ordinal(number + 1)}-to-last day"
            parts.append(f"the working day nearest to {last}" if number else "the last working day")
    return "on " + join_words(parts) + " of the month"


def _ordinal(number: int) -> str:
    if number < len(ORDINALS):
        return ORDINALS[number]
    ending = "th" if number in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{ending}"


def _weekday_words(weekday: Field) -> str:
    if len(weekday.values()) == 7:
        return ""
    # Weeks begin on Monday; Sunday (0) goes to the end.
    values = tuple(sorted((value - 1) % 7 for value in weekday.values()))
    parts = [_runs(values, lambda value: WEEKDAY_NAMES[(value + 1) % 7])] if values else []
    for name, weeks in zip(WEEKDAY_NAMES, weekday.nth, strict=True):
        parts += [f"the {ORDINALS[n]} {name} of the month" for n in range(1, 6) if weeks >> n & 1]
    parts += [
        f"the last {name} of the month" for n, name in enumerate(WEEKDAY_NAMES) if weekday.last >> n & 1
    ]
    return "on " + join_words(parts)


def _runs(values: Iterable[int], name: Callable[[int], str]) -> str:
    """Return `1 to 5, 8 and 10`: three or more consecutive values become a range."""
    runs: list[list[int]] = []
    for value in values:
        if runs and runs[-1][-1] == value - 1:
            runs[-1].append(value)
        else:
            runs.append([value])
    texts: list[str] = []
    for run in runs:
        texts += [f"{name(run[0])} to {name(run[-1])}"] if len(run) > 2 else [name(value) for value in run]
    return join_words(texts)


def join_words(words: list[str]) -> str:
    """Return `a, b and c`."""
    return words[0] if len(words) == 1 else f"{', '.join(words[:-1])} and {words[-1]}"


def _s(values: tuple[int, ...]) -> str:
    return "" if len(values) == 1 else "s"
