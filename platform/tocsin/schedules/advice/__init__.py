"""Warnings about valid schedules that may not do what was intended. Pure; nothing is refused here.

    for warning in warnings_for(schedule, now): print(warning)

Weakness: intentional schedules get the same warnings; a warning never changes what a schedule does.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from tocsin.schedules.advice.clock import clock_change, drift, far_away, local_hours
from tocsin.schedules.advice.days import either_day, missing_months, nth_weekday
from tocsin.schedules.advice.holidays import missing_holidays
from tocsin.schedules.advice.steps import every_minute, uneven_steps
from tocsin.schedules.advice.warning import CODES, ScheduleWarning
from tocsin.schedules.model import AtSchedule, CalendarSchedule, CronSchedule, EverySchedule, Schedule

__all__ = ["CODES", "ScheduleWarning", "warnings_for"]


def warnings_for(schedule: Schedule, now: datetime, until: datetime | None = None) -> list[ScheduleWarning]:
    """Return the warnings about this schedule, most important first; `now` must be aware.

    `until` is the last time of a preview.
    """
    match schedule:
        case CronSchedule():
            warnings = [
                *either_day(schedule),
                *every_minute(schedule),
                *missing_months(schedule, now),
                *uneven_steps(schedule),
                *clock_change(schedule, now),
                *nth_weekday(schedule),
            ]
        case EverySchedule():
            warnings = [*drift(schedule), *local_hours(schedule, now)]
        case AtSchedule():
            warnings = []
        case CalendarSchedule():
            # Warnings about the next time of a part may not be true of the whole.
            parts = [warning for part in schedule.parts for warning in warnings_for(part, now)]
            field = {} if len(schedule.parts) == 1 else {"field": "any"}
            warnings = [replace(warning, **field) for warning in parts if warning.code != "far_away"]
            warnings += missing_holidays(schedule, now, until)
    # The warning about a leap day already contains its date.
    if not any(warning.code == "leap_day" for warning in warnings):
        warnings += far_away(schedule, now)
    return warnings
