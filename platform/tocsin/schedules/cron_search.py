"""Find the next second at which a cron schedule fires. Works on integers.

Local time is searched inside periods of constant offset (`zones.Period`), so every step is arithmetic on seconds
since the epoch and no clock change can be missed. A schedule with a fixed time ignores local times that the clock has
already shown in an earlier period (they repeat), and fires at the start of a period for local times that were
skipped; a wildcard schedule only follows what the clock shows.

Bounds: a day is searched at most 60 years ahead (29 February on a given weekday is at most 40 years away), the whole
search ends after 120 years or with year 9999. Weakness: before 1972 some offsets were not whole minutes; five-field
schedules then fire when the local clock shows :00, which is not a full UTC minute.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from datetime import date

from tocsin.schedules.cron import CronTable
from tocsin.schedules.model import CronPlan
from tocsin.schedules.zones import SHIFT

_DAY = 86400
_EPOCH_DAY = 719163  # date(1970, 1, 1).toordinal()
_LAST_DAY = 3652059  # date.max.toordinal()
_DAY_SEARCH_YEARS = 60
_SEARCH_SECONDS = 120 * 366 * _DAY
_LENGTHS = (0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)


def next_second(plan: CronPlan, second: int) -> int | None:
    """Return the first firing second >= `second`, ignoring the schedule's bounds; None if there is none."""
    table = plan.table
    zone = plan.zone
    once = plan.once
    after_gap = plan.after_gap
    number = second >> SHIFT
    starts, periods = zone.chunks.get(number) or zone.chunk(number)
    index = bisect_right(starts, second) - 1
    last = second + _SEARCH_SECONDS
    searched_from, match = 0, -1  # `match` is the first matching local time >= `searched_from`
    while True:
        start, end, offset, high = periods[index]
        begin = start + offset
        low = second + offset if second > start else begin
        if after_gap and high < begin:
            fire = begin + -begin % table.resolution - offset
            if second <= fire:
                if not searched_from <= high <= match:
                    searched_from = high
                    match = next_reading(table, high)
                if match < begin:
                    return fire
        if once and high > low:
            low = high
        if not searched_from <= low <= match:
            searched_from = low
            match = next_reading(table, low)
        if match < end + offset:
            return match - offset
        if end > last or match >= _NEVER:
            return None
        index += 1
        if index == len(periods):
            number += 1
            _, periods = zone.chunk(number)
            index = 0


_NEVER = 1 << 62


def next_reading(table: CronTable, low: int) -> int:
    """Return the first matching local time >= `low`, in seconds since 1970-01-01T00:00:00.

    _NEVER if it is too far away.
    """
    day, remainder = divmod(low, _DAY)
    if table.every_day or next_day(table, day) == day:
        minutes = table.minutes
        seconds = table.seconds
        minute, second = divmod(remainder, 60)
        at = bisect_left(minutes, minute)
        if at < len(minutes):
            if minutes[at] > minute:
                return day * _DAY + minutes[at] * 60 + seconds[0]
            if second <= seconds[-1]:
                return day * _DAY + minute * 60 + seconds[bisect_left(seconds, second)]
            if at + 1 < len(minutes):
                return day * _DAY + minutes[at + 1] * 60 + seconds[0]
    day = day + 1 if table.every_day else next_day(table, day + 1)
    return day * _DAY + table.minutes[0] * 60 + table.seconds[0] if day < _NEVER else _NEVER


def next_day(table: CronTable, day: int) -> int:
    """Return the first matching day >= `day`, in days since 1970-01-01; _NEVER if there is none in 60 years."""
    ordinal = max(day + _EPOCH_DAY, 1)
    if ordinal > _LAST_DAY:
        return _NEVER
    at = date.fromordinal(ordinal)
    year = at.year
    month = at.month
    number = at.day
    last_year = min(year + _DAY_SEARCH_YEARS, 9999)
    while True:
        next_month = table.next_month[month]
        if next_month != month:
            month = next_month
            number = 1
            if next_month == 0:
                year = year + 1
                month = table.next_month[1]
                if year > last_year:
                    return _NEVER
        first = date(year, month, 1).toordinal()
        leap = month == 2 and year % 4 == 0 and (year % 100 != 0 or year % 400 == 0)
        # Ordinal 1 was a Monday and a Sunday is 0 here, so the weekday is the ordinal modulo 7.
        left = table.day_masks[_LENGTHS[month] + leap - 28][first % 7] >> number
        if left:
            return first + number - 1 + (left & -left).bit_length() - 1 - _EPOCH_DAY
        month = month + 1
        number = 1
