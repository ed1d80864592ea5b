"""Convert a local time of a zone to UTC, with the same gap and fold rules as for a fixed-time job."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from functools import lru_cache

from tocsin.clock import EPOCH
from tocsin.errors import ScheduleError
from tocsin.schedules.model import Fold, Gap
from tocsin.schedules.zones import FIRST_SECOND, LAST_SECOND, SHIFT, Period, Zone, zone_named

YEARS = range(2, 9999)  # in which all days near a local day can be represented
_DAY = 86400
_NAIVE_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - wall times have no zone


def resolve_wall(zone: Zone, wall: datetime, *, gap: Gap | None, fold: Fold | None) -> datetime:
    """Return the UTC time of a naive local time. Raises ScheduleError if there is none, or two.

    Skipped: the moment after the gap, or an error for `skip`. Repeated: the first occurrence, or an error for `both`,
    because one job cannot have two times.
    """
    since = wall - _NAIVE_EPOCH
    reading = since.days * _DAY + since.seconds
    micros = since.microseconds
    shown = [
        period
        for period in _periods_near(zone, reading)
        if period.start <= reading - period.offset < period.end
    ]
    if not shown:
        return _after_gap(zone, reading, wall, gap)
    if len(shown) > 1 and fold is Fold.BOTH:
        raise ScheduleError(
            code="at_ambiguous",
            field="fold",
            detail=f"{wall.isoformat()} occurs twice in {zone.name}, but `at` is a single time",
            fix="write `fold: first`, or create two jobs whose `at` has an offset",
        )
    return _instant(reading - shown[0].offset) + timedelta(microseconds=micros)


@lru_cache(maxsize=10_000)
def first_moment(zone: str, day: date) -> datetime:
    """Return the moment at which a local day begins: midnight, or later if the clock skips it."""
    midnight = _NAIVE_EPOCH + (day - _NAIVE_EPOCH.date())
    return resolve_wall(zone_named(zone), midnight, gap=None, fold=None)


def _after_gap(zone: Zone, reading: int, wall: datetime, gap: Gap | None) -> datetime:
    if gap is Gap.SKIP:
        raise ScheduleError(
            code="at_skipped",
            field="at",
            detail=f"{wall.isoformat()} does not exist in {zone.name}, because the clock skips it",
            fix="write another time, or `gap: next_valid`",
        )
    starts = (
        period.start
        for period in _periods_near(zone, reading)
        if period.high <= reading < period.start + period.offset
    )
    return _instant(next(starts))


def _periods_near(zone: Zone, reading: int) -> list[Period]:
    """Return the periods within two days of a local time, in order and without duplicates."""
    low = (reading - 2 * _DAY) >> SHIFT
    high = (reading + 2 * _DAY) >> SHIFT
    periods = [period for number in range(low, high + 1) for period in zone.chunk(number)[1]]
    # At a chunk's edge a period appears twice; the earlier entry is cut where the next begins.
    return [
        period._replace(end=min(period.end, next_period.start)) if next_period else period
        for period, next_period in zip(periods, [*periods[1:], None], strict=True)
    ]


def _instant(second: int) -> datetime:
    if not FIRST_SECOND <= second <= LAST_SECOND:
        raise ScheduleError(
            code="instant_syntax",
            field="at",
            detail="the time is outside the years 1 to 9999 in UTC",
            fix="write a time within these years",
        )
    return EPOCH + timedelta(seconds=second)
