"""Warnings about clock changes within two years, about intervals that drift against the clock, and about a next run
more than a year away.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import pairwise

from tocsin.clock import EPOCH
from tocsin.schedules.advice.warning import ScheduleWarning, with_fields
from tocsin.schedules.cron import CronTable
from tocsin.schedules.cron_search import next_reading
from tocsin.schedules.evaluate import next_after
from tocsin.schedules.kinds import MONTH_NAMES
from tocsin.schedules.model import AtSchedule, CronSchedule, EverySchedule, Schedule
from tocsin.schedules.values import duration_text, instant_text
from tocsin.schedules.zones import LAST_SECOND, SHIFT, Period, Zone, zone_named

_AHEAD = timedelta(days=731)
_SECOND = timedelta(seconds=1)
_DAY = timedelta(days=1)
_YEAR = timedelta(days=366)
_HOUR = timedelta(hours=1)
_MINUTE = timedelta(minutes=1)
_Affected = tuple[datetime, datetime]  # local time of a run, and the local time right after the clock change


def clock_change(schedule: CronSchedule, now: datetime) -> Iterator[ScheduleWarning]:
    """Warn about times that a clock change skips or repeats in two years, unless `gap` or `fold` is set.

    Schedules that follow elapsed time (a star in minutes or hours) get a warning only if the change skips or repeats
    all their times on that day.
    """
    skipped, repeated = _affected(schedule, now)
    if schedule.gap is not None:
        skipped = []
    if schedule.fold is not None:
        repeated = []
    if not skipped and not repeated:
        return
    wild = schedule.plan.table.wildcard
    parts = []
    if skipped:
        missing, resumed = skipped[0]
        effect = "the job does not run then" if wild else f"that run starts at {resumed:%H:%M}"
        parts.append(f"{missing:%H:%M} does not exist on {_date(missing)} (daylight saving), so {effect}")
    if repeated:
        twice, _ = repeated[0]
        effect = "both times" if wild else "only the first time"
        cause = "" if skipped else " (daylight saving)"
        parts.append(f"{twice:%H:%M} occurs twice on {_date(twice)}{cause}, and the job runs {effect}")
    choices = [key for key, hit in (("`gap`", skipped), ("`fold`", repeated)) if hit]
    safe = _safe(schedule, now)
    fix = (
        f"write `{safe}`, which is not affected by clock changes"
        if safe
        else "write an hour that is not affected"
    )
    yield ScheduleWarning(
        code="clock_change",
        field="cron",
        detail="; ".join(parts),
        fix=fix + ("" if wild else f", or set {' and '.join(choices)} to choose what happens"),
    )


def _affected(schedule: CronSchedule, now: datetime) -> tuple[list[_Affected], list[_Affected]]:
    """Return the local times that are skipped, and those that are repeated."""
    skipped: list[_Affected] = []
    repeated: list[_Affected] = []
    table = schedule.plan.table
    for before, after in _changes(schedule.plan.zone, now):
        old = after.start + before.offset
        new = after.start + after.offset
        readings = list(_readings(table, min(old, new), max(old, new)))
        if not readings or (table.wildcard and len(readings) < len(table.minutes) * len(table.seconds)):
            continue
        (skipped if new > old else repeated).append((EPOCH + readings[0] * _SECOND, EPOCH + new * _SECOND))
    return skipped, repeated


def _changes(zone: Zone, now: datetime) -> list[tuple[Period, Period]]:
    low = (now - EPOCH) // _SECOND
    high = min(low + _AHEAD // _SECOND, LAST_SECOND - _DAY // _SECOND)
    periods = [
        period for number in range(low >> SHIFT, (high >> SHIFT) + 1) for period in zone.chunk(number)[1]
    ]
    return [(a, b) for a, b in pairwise(periods) if a.offset != b.offset and low < b.start < high]


def _readings(table: CronTable, low: int, high: int) -> Iterator[int]:
    """Yield the local times in [low, high), as seconds since the epoch, that the expression matches."""
    while (low := next_reading(table, low)) < high:
        yield low
        low += 1


def _date(local: datetime) -> str:
    return f"{local.day} {MONTH_NAMES[local.month - 1]} {local.year}"


def _safe(schedule: CronSchedule, now: datetime) -> str | None:
    """Return the expression with the nearest hour that is never affected; None unless it has a single hour."""
    table = schedule.plan.table
    hours = table.fields[2].values()
    if len(hours) != 1:
        return None
    for distance in range(1, 12):
        for hour in (hours[0] + distance, hours[0] - distance):
            if 0 <= hour < 24:
                text = with_fields(table, hour=str(hour))
                if _affected(replace(schedule, expression=text), now) == ([], []):
                    return text
    return None


def local_hours(schedule: EverySchedule, now: datetime) -> Iterator[ScheduleWarning]:
    """Warn about `every: 24h` in a zone that changes its clock: it runs at another local hour in summer."""
    if schedule.interval % timedelta(days=1) or schedule.time_zone == "UTC":
        return
    zone = zone_named(schedule.time_zone)
    changes = _changes(zone, now)
    following = next_after(schedule, now)
    if not changes or following is None:
        return
    local = following + timedelta(seconds=zone.offset((following - EPOCH) // _SECOND))
    day = f"{EPOCH + timedelta(seconds=changes[0][1].start):%Y-%m-%d}"
    daily = schedule.interval == timedelta(days=1)
    yield ScheduleWarning(
        code="drift",
        field="every",
        detail=f"an interval is elapsed time: it runs at {local:%H:%M} in {schedule.time_zone}, but at "
        f"another hour from {day} on",
        fix=f"write `{local.minute} {local.hour} * * *` with the time zone to keep the local hour"
        if daily
        else "write a cron expression with the time zone to keep the local hour",
    )


def drift(schedule: EverySchedule) -> Iterator[ScheduleWarning]:
    """Warn about `every: 7m`: a day is not a multiple of it, so the times differ from day to day."""
    interval = schedule.interval
    if not _DAY % interval or not interval % _DAY:
        return
    if interval > _DAY:
        alternatives = [interval // _DAY * _DAY, (interval // _DAY + 1) * _DAY]
    else:
        unit = next((size for size in (_HOUR, _MINUTE) if not interval % size), _SECOND)
        day = _DAY // unit
        sizes = [n * unit for n in range(1, day + 1) if day % n == 0]
        alternatives = [*[s for s in sizes if s < interval][-1:], *[s for s in sizes if s > interval][:1]]
    if schedule.time_zone != "UTC":  # whole days are elapsed time: they shift by an hour after a clock change
        alternatives = [size for size in alternatives if size % _DAY]
    suggestions = (
        " or ".join(f"`every: {duration_text(size)}`" for size in alternatives) or "a cron expression"
    )
    yield ScheduleWarning(
        code="drift",
        field="every",
        detail=f"{duration_text(interval)} drifts against the clock: the times differ from day to day",
        fix=f"write {suggestions} for the same times each day, unless only the interval matters",
    )


def far_away(schedule: Schedule, now: datetime) -> Iterator[ScheduleWarning]:
    """Warn if the schedule does not fire for more than a year."""
    following = next_after(schedule, now)
    if following is None or following - now <= _YEAR:
        return
    years = (following - now) / timedelta(days=365.25)
    yield ScheduleWarning(
        code="far_away",
        field="at"
        if isinstance(schedule, AtSchedule)
        else "every"
        if isinstance(schedule, EverySchedule)
        else "cron",
        detail=f"the next run is at {instant_text(following)}, in {years:.1f} years",
        fix="check day, month and `start`, unless that is intended",
    )
