"""Shifted times that an edit loses or doubles, because one of the days had passed when the schedule changed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg

from tocsin import schedules
from tocsin.ids import partition_of
from tocsin.schedules.exclusions import end_of, local_day
from tocsin.schedules.local import first_moment
from tocsin.schedules.model import Shift
from tocsin.store.run_sql.accounts import IS_FIRED
from tocsin.store.shards.day_ranges import Days

_MICROSECOND = timedelta(microseconds=1)
_MAX_SHIFT = timedelta(days=32)
# Index: runs_pkey of the day, gaps_pkey.
_HAS_RECORD = """
SELECT EXISTS (SELECT FROM runs WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
               AND ON_DAYS(scheduled_at))
    OR %(gaps)s AND EXISTS (SELECT FROM gaps WHERE partition_id = %(partition)s AND job_id = %(job)s
                            AND first_at <= %(at)s AND last_at >= %(at)s)
"""
# Index: runs_pkey of the days. A schedule with `shift` has at most 50 times a day.
_FIRED_TIMES = f"""
SELECT scheduled_at FROM runs r WHERE partition_id = %s AND job_id = %s AND scheduled_at >= %s AND scheduled_at < %s
  AND ON_DAYS(scheduled_at) AND {IS_FIRED} LIMIT 100
"""


@dataclass(frozen=True, slots=True)
class ChangedDay:
    """Day whose run an edit doubles or loses, with the time of that run before and after the edit."""

    day: date
    before: datetime
    after: datetime | None
    is_doubled: bool


def lost_time(
    conn: psycopg.Connection[Any],
    job_id: UUID,
    schedule: schedules.Schedule,
    at: datetime,
    span: tuple[datetime, datetime],
    *,
    gaps_count: bool = True,
) -> datetime | None:
    """Return the earlier time that the excluded time `at` was moved to, if it is in `span` and has no record.

    `span` is the part of the past that has a complete history. A time that was merged with another one is not lost,
    nor is one on whose day the job ran at the hour of an earlier schedule.
    """
    unshifted = _unshifted(schedule)
    excluded = unshifted and schedules.excluded_times(schedule, at, 1)
    moved_to = excluded.moved_to if excluded else None
    if unshifted is None or moved_to is None or not span[0] <= moved_to <= span[1]:
        return None
    if _names(unshifted, moved_to):
        return None
    if _has_record(conn, job_id, moved_to, gaps_count=gaps_count):
        return None
    zone = schedule.time_zone
    day = local_day(zone, moved_to)
    start = first_moment(zone, day)
    end = end_of(zone, day)
    fired = conn.execute(
        Days.between(start, end).bind(_FIRED_TIMES), (partition_of(job_id), job_id, start, end)
    )
    return moved_to if all(_names(schedule, time) for (time,) in fired) else None


def _has_record(conn: psycopg.Connection[Any], job_id: UUID, at: datetime, *, gaps_count: bool) -> bool:
    arguments = {"partition": partition_of(job_id), "job": job_id, "at": at, "gaps": gaps_count}
    return bool(conn.execute(Days.of([at]).bind(_HAS_RECORD), arguments).fetchall()[0][0])


def changed_days(
    conn: psycopg.Connection[Any],
    job_id: UUID,
    old: schedules.Schedule,
    new: schedules.Schedule,
    now: datetime,
) -> Iterator[ChangedDay]:
    """Yield the shifted days that have run and would run again, and past ones whose run was still to come."""
    old_moves = _moves(old, now)
    new_moves = _moves(new, now)
    today = local_day(old.time_zone, now)
    for day in sorted({*old_moves, *new_moves}):
        before = _time_for(old, old_moves, day)
        after = _time_for(new, new_moves, day)
        if before is None:
            continue
        if before <= now and after is not None and after > now:
            if _has_record(conn, job_id, before, gaps_count=False):
                yield ChangedDay(day, before, after, is_doubled=True)
        elif day in old_moves and day <= today and (new_moves.get(day) or after or now) <= now < before:
            yield ChangedDay(day, before, after, is_doubled=False)


def _moves(schedule: schedules.Schedule, now: datetime) -> dict[date, datetime]:
    """Return the times to which the first times of the excluded days around now are shifted."""
    if not isinstance(schedule, schedules.CalendarSchedule) or not (
        schedule.exclusions and schedule.exclusions.shift
    ):
        return {}
    entries = schedules.excluded_between(schedule, now - _MAX_SHIFT, now + _MAX_SHIFT, 100)
    return {
        local_day(schedule.time_zone, entry.first): entry.moved_to
        for entry in reversed(entries)
        if entry.moved_to
    }


def _time_for(schedule: schedules.Schedule, moves: dict[date, datetime], day: date) -> datetime | None:
    """Return the time of the first run that is made for this day alone; None if there is none."""
    if day in moves:
        return None if _names(_without_exclusions(schedule), moves[day]) else moves[day]
    zone = schedule.time_zone
    first = schedules.next_after(_without_exclusions(schedule), first_moment(zone, day) - _MICROSECOND)
    return first if first is not None and first < end_of(zone, day) and _names(schedule, first) else None


def _names(schedule: schedules.Schedule, time: datetime) -> bool:
    return schedules.next_after(schedule, time - _MICROSECOND) == time


def _without_exclusions(schedule: schedules.Schedule) -> schedules.Schedule:
    return (
        replace(schedule, exclusions=None) if isinstance(schedule, schedules.CalendarSchedule) else schedule
    )


def next_lost(
    conn: psycopg.Connection[Any], job_id: UUID, schedule: schedules.Schedule, until: datetime
) -> tuple[datetime, datetime] | None:
    """Return the next time of the schedule and the time it was moved to, if that is before `until` and has no run."""
    unshifted = _unshifted(schedule)
    at = schedules.next_after(unshifted, until) if unshifted else None
    if at is None:
        return None
    moved_to = lost_time(conn, job_id, schedule, at, (until - _MAX_SHIFT, until), gaps_count=False)
    return None if moved_to is None else (at, moved_to)


def _unshifted(schedule: schedules.Schedule) -> schedules.Schedule | None:
    """Return a schedule with `shift: previous` without its exclusions; None for any other one."""
    if not isinstance(schedule, schedules.CalendarSchedule) or schedule.exclusions is None:
        return None
    return replace(schedule, exclusions=None) if schedule.exclusions.shift is Shift.PREVIOUS else None
