"""Times that `shift: previous` moved to a day which had already passed when the schedule got this shift."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg

from tocsin import schedules
from tocsin.ids import partition_of
from tocsin.schedules.model import Shift

_MICROSECOND = timedelta(microseconds=1)
_MAX_SHIFT = timedelta(days=32)
# Index: runs_pkey of the day, gaps_pkey.
_HAS_RECORD = """
SELECT EXISTS (SELECT FROM runs WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s)
    OR %(gaps)s AND EXISTS (SELECT FROM gaps WHERE partition_id = %(partition)s AND job_id = %(job)s
                            AND first_at <= %(at)s AND last_at >= %(at)s)
"""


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

    `span` is the part of the past that has a complete history. A time that was merged with another one is not lost.
    """
    unshifted = _unshifted(schedule)
    excluded = unshifted and schedules.excluded_times(schedule, at, 1)
    moved_to = excluded.moved_to if excluded else None
    if unshifted is None or moved_to is None or not span[0] <= moved_to <= span[1]:
        return None
    if schedules.next_after(unshifted, moved_to - _MICROSECOND) == moved_to:
        return None
    arguments = {"partition": partition_of(job_id), "job": job_id, "at": moved_to, "gaps": gaps_count}
    return None if conn.execute(_HAS_RECORD, arguments).fetchall()[0][0] else moved_to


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
