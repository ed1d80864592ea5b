"""Warnings about holiday calendars that lack days: a country without a region, and years without data."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from tocsin.schedules.advice.warning import ScheduleWarning
from tocsin.schedules.evaluate import next_after
from tocsin.schedules.holiday_calendars import country_of, years_of
from tocsin.schedules.model import CalendarSchedule

# Countries whose own calendar lacks a holiday that nearly all of their regions have: that holiday, and a region.
_REGIONAL = {
    "GB": ("Easter Monday", "GB-ENG"),
    "CH": ("Good Friday", "CH-ZH"),
    "AU": ("the King's Birthday", "AU-NSW"),
}


def missing_holidays(
    schedule: CalendarSchedule, now: datetime, until: datetime | None
) -> Iterator[ScheduleWarning]:
    """Warn if a calendar lacks holidays in the year of the next time or the year after it, or up to `until`."""
    codes = schedule.exclusions.holidays if schedule.exclusions else ()
    if not codes or (following := next_after(schedule, now)) is None:
        return
    last_year = max(following.year + 1, (until or now).year)
    last_year = last_year if schedule.end is None else min(last_year, schedule.end.year)
    for code in codes:
        if "-" not in code and (regional := _REGIONAL.get(country_of(code) or "")):
            yield ScheduleWarning(
                code="holidays_regional",
                field="except",
                detail=f"{code} has only the holidays that all its regions share, so not {regional[0]}",
                fix=f"write a region such as `{regional[1]}`",
            )
        years = years_of(code)
        if following.year not in years or last_year not in years:
            yield ScheduleWarning(
                code="holidays_years",
                field="except",
                detail=f"the holidays of {code} are complete only from {years[0]} to {years[-1]}",
                fix="list those of other years in `dates`",
            )
