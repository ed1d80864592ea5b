"""The kinds of schedule, and the times that a schedule excludes. Schedules are equal when their canonical forms are.

Datetimes are aware and in UTC; durations are `timedelta`. `start` and `end` are both inclusive. `gap` and `fold`
control what a cron job with a fixed time does at a clock change; they do not apply to the other kinds. Build
schedules with `parse`: the constructors validate only the cron text and the zone.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from enum import StrEnum
from typing import ClassVar, Literal

from tocsin.clock import EPOCH
from tocsin.schedules.cron import CronTable, parse_cron
from tocsin.schedules.zones import Zone, zone_named

_SECOND = timedelta(seconds=1)


class Gap(StrEnum):
    """Policy for a fixed local time that the clock skips."""

    NEXT_VALID = "next_valid"
    SKIP = "skip"


class DayMatch(StrEnum):
    """Combination of the two day fields of a cron expression."""

    CRON = "cron"  # either one is sufficient when neither starts with `*`, as in crontab(5)
    ALL = "all"  # both must match, as in Celery's crontab


class Fold(StrEnum):
    """Policy for a fixed local time that occurs twice."""

    FIRST = "first"
    BOTH = "both"


@dataclass(frozen=True, slots=True, kw_only=True)
class CommonSchedule:
    """Fields of every kind of schedule. `jitter` delays runs but does not change scheduled times.

    `gap` and `fold` are None when the user has not chosen: then `next_valid` and `first` apply, and there is a
    warning about clock changes.
    """

    time_zone: str = "UTC"
    gap: Gap | None = None
    fold: Fold | None = None
    start: datetime | None = None
    end: datetime | None = None
    jitter: timedelta = timedelta(0)


@dataclass(frozen=True, slots=True, kw_only=True)
class CronPlan:
    """Cron schedule prepared for the evaluator; all times are whole seconds since the epoch.

    `once`: a repeated local time counts only the first time. `after_gap`: skipped times run after the gap.
    """

    table: CronTable
    zone: Zone
    once: bool
    after_gap: bool
    start: int | None
    end: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class CronSchedule(CommonSchedule):
    """Cron expression in its normal form (see `parse_cron`) on the local clock of `time_zone`."""

    kind: ClassVar[Literal["cron"]] = "cron"
    expression: str
    day_match: DayMatch = DayMatch.CRON
    plan: CronPlan = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        table = parse_cron(self.expression, self.day_match is DayMatch.ALL)
        fixed = not table.wildcard
        plan = CronPlan(
            table=table,
            zone=zone_named(self.time_zone),
            once=fixed and self.fold != Fold.BOTH,
            after_gap=fixed and self.gap != Gap.SKIP,
            start=None if self.start is None else -((EPOCH - self.start) // _SECOND),
            end=None if self.end is None else (self.end - EPOCH) // _SECOND,
        )
        object.__setattr__(self, "expression", table.text)
        object.__setattr__(self, "plan", plan)


@dataclass(frozen=True, slots=True, kw_only=True)
class EverySchedule(CommonSchedule):
    """Times anchor + n * interval for every integer n, including negative ones, in elapsed time."""

    kind: ClassVar[Literal["every"]] = "every"
    interval: timedelta
    anchor: datetime = EPOCH


@dataclass(frozen=True, slots=True, kw_only=True)
class AtSchedule(CommonSchedule):
    """A single time. `time_zone` only affects how it is displayed."""

    kind: ClassVar[Literal["at"]] = "at"
    instant: datetime


class Shift(StrEnum):
    """Direction in which an excluded time moves to the nearest allowed day."""

    PREVIOUS = "previous"
    NEXT = "next"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExcludedDates:
    """Local days from `first` to `last`, inclusive; with `begin` and `end` only the time from `begin` until `end`.

    `yearly`: the same days of every year, given as those of a leap year; `last` is before `first` across New Year.
    """

    text: str
    first: date
    last: date
    begin: datetime | None = None
    end: datetime | None = None
    yearly: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Exclusions:
    """Times at which a schedule does not run. Weekdays are 0-6 from Sunday; `holidays` are codes of calendars."""

    weekdays: frozenset[int] = frozenset()
    holidays: tuple[str, ...] = ()
    dates: tuple[ExcludedDates, ...] = ()
    shift: Shift | None = None
    # Cache of the items of `dates` that touch a month, by year and month.
    by_month: dict[tuple[int, int], list[ExcludedDates]] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class CalendarSchedule(CommonSchedule):
    """Several cron and `every` schedules as one, without the excluded times.

    The parts have the fields of the whole. With a single part the schedule is written as that part and `except`.
    """

    kind: ClassVar[Literal["any"]] = "any"
    parts: tuple[CronSchedule | EverySchedule, ...]
    exclusions: Exclusions | None = None
    # Cache of the last few days that were evaluated with `shift`: each time with the time before its shift.
    by_day: dict[date, dict[datetime, datetime]] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )


Schedule = CronSchedule | EverySchedule | AtSchedule | CalendarSchedule
