"""The key `except` of a schedule: weekdays, dates and holidays on which it does not run.

Days are those of the schedule's time zone. `2026-12-27..2026-12-31` includes both days; a range of times ends before
its second one, and is converted to instants when it is parsed, so that a clock change cannot split it. `12-24` and
`12-24..01-02` apply in every year.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from tocsin.clock import EPOCH
from tocsin.errors import ScheduleError
from tocsin.schedules.budget import spend
from tocsin.schedules.holiday_calendars import calendar_code, holidays_of
from tocsin.schedules.kinds import WEEKDAY_NAMES, WEEKDAYS
from tocsin.schedules.local import first_moment, resolve_wall
from tocsin.schedules.model import ExcludedDates, Exclusions, Shift
from tocsin.schedules.values import choice, wrong_type
from tocsin.schedules.zones import zone_named

KEYS = ("weekdays", "holidays", "dates", "shift")
MAX_DATES = 400
MAX_CALENDARS = 10
_DAY = r"[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TIME = rf"{_DAY}[T ][0-9]{{2}}:[0-9]{{2}}(?::[0-9]{{2}})?"
_DAYS = re.compile(rf"({_DAY})(?:\.\.({_DAY}))?")
_YEARLY = re.compile(r"([0-9]{2}-[0-9]{2})(?:\.\.([0-9]{2}-[0-9]{2}))?")
_LEAP_YEAR = 2000
_TIMES = re.compile(rf"({_TIME})\.\.({_TIME})")
_ONE_DAY = timedelta(days=1)
_SECOND = timedelta(seconds=1)
_WEEK = (1, 2, 3, 4, 5, 6, 0)  # from Monday to Sunday
_WEEKDAY_NUMBERS = {name.lower(): n % 7 for n, name in enumerate((*WEEKDAYS, *WEEKDAY_NAMES))}


def parse_exclusions(value: object, zone: str) -> Exclusions | None:
    """Return the value of `except`; None if it excludes nothing. Raises ScheduleError."""
    if not isinstance(value, Mapping):
        raise wrong_type("except", value, "an object with `weekdays`, `holidays` or `dates`")
    fields = {str(key): content for key, content in value.items() if content is not None}
    if unknown := next((key for key in fields if key not in KEYS), None):
        raise ScheduleError(
            code="unknown_field",
            field="except",
            detail=f"`{unknown[:40]}` is not a field of `except`",
            fix=f"write one of {', '.join(KEYS)}",
        )
    exclusions = Exclusions(
        weekdays=frozenset(
            day for item in _items("weekdays", fields.get("weekdays")) for day in _weekdays(item)
        ),
        holidays=_calendars(fields.get("holidays")),
        dates=tuple(_dates(text, zone) for text in _items("dates", fields.get("dates"))),
        shift=Shift(choice("except", fields["shift"], tuple(Shift))) if "shift" in fields else None,
    )
    if len(exclusions.weekdays) == 7:
        raise nothing_left()
    return exclusions if exclusions.weekdays or exclusions.holidays or exclusions.dates else None


def nothing_left() -> ScheduleError:
    """Return the error for a schedule whose times are all excluded."""
    return ScheduleError(
        code="schedule_never_fires",
        field="except",
        detail="except leaves no time to run",
        fix="exclude fewer days, or add `shift: previous` or `shift: next`",
    )


def _items(name: str, value: object) -> list[object]:
    """Return the items of a list, or of a text with commas."""
    items = [part.strip() for part in value.split(",")] if isinstance(value, str) else value
    if items is None:
        return []
    if not isinstance(items, list | tuple):
        raise wrong_type("except", value, f"a list for `{name}`")
    if len(items) > MAX_DATES:
        raise ScheduleError(
            code="too_many_dates",
            field="except",
            detail=f"`{name}` has {len(items)} items, and {MAX_DATES} are allowed",
            fix="write consecutive days as a range such as `2026-12-27..2026-12-31`",
        )
    return list(items)


def _weekdays(item: object) -> list[int]:
    """Return the days of `sat`, `Saturday`, or a range such as `sat-sun` or `fri..mon`."""
    days = [_WEEKDAY_NUMBERS.get(name.strip()) for name in str(item).lower().replace("..", "-").split("-", 1)]
    first = days[0]
    last = days[-1]
    if first is None or last is None:
        raise ScheduleError(
            code="invalid_choice",
            field="except",
            detail=f"`{str(item)[:40]}` is not a weekday",
            fix=f"write {', '.join(WEEKDAYS[n] for n in _WEEK)}, or a range such as `sat-sun`",
        )
    return [(first + number) % 7 for number in range((last - first) % 7 + 1)]


def _calendars(value: object) -> tuple[str, ...]:
    if value is None:
        return ()
    codes = value.split(",") if isinstance(value, str) else value
    if not isinstance(codes, list | tuple) or not all(isinstance(code, str) for code in codes):
        raise wrong_type("except", value, "a code such as DE-BY, or a list of codes, for `holidays`")
    if len(codes) > MAX_CALENDARS:
        raise ScheduleError(
            code="too_many_calendars",
            field="except",
            detail=f"`holidays` has {len(codes)} calendars, and {MAX_CALENDARS} are allowed",
            fix="list the days of the others in `dates`",
        )
    return tuple(dict.fromkeys(calendar_code(code) for code in codes))


def _dates(value: object, zone: str) -> ExcludedDates:
    text = value.isoformat() if isinstance(value, date) else str(value)
    try:
        if match := _DAYS.fullmatch(text):
            first = date.fromisoformat(match[1])
            last = date.fromisoformat(match[2] or match[1])
            normal = f"{first}" if first == last else f"{first}..{last}"
            return _in_order(ExcludedDates(text=normal, first=first, last=last), first <= last)
        if match := _YEARLY.fullmatch(text):
            first, last = (date.fromisoformat(f"{_LEAP_YEAR}-{day or match[1]}") for day in match.groups())
            return ExcludedDates(
                text=match[1] if first == last else text, first=first, last=last, yearly=True
            )
        if match := _TIMES.fullmatch(text):
            walls = [datetime.fromisoformat(part) for part in match.groups()]
            begin, end = (resolve_wall(zone_named(zone), wall, gap=None, fold=None) for wall in walls)
            normal = "..".join(
                wall.isoformat(timespec="seconds" if wall.second else "minutes") for wall in walls
            )
            dates = ExcludedDates(
                text=normal, first=walls[0].date(), last=walls[1].date(), begin=begin, end=end
            )
            return _in_order(dates, begin < end)
    except ScheduleError:
        raise
    except ValueError:
        pass  # month 13: the same error as for any other invalid text
    raise ScheduleError(
        code="date_syntax",
        field="except",
        detail=f"`{text[:60]}` is not a date or a range",
        fix="write `2026-12-24`, `12-24` for every year, `2026-12-27..2026-12-31` or "
        "`2026-03-01T22:00..2026-03-02T04:00`",
    )


def _in_order(dates: ExcludedDates, in_order: bool) -> ExcludedDates:
    if in_order:
        return dates
    raise ScheduleError(
        code="bounds_reversed",
        field="except",
        detail=f"`{dates.text}` ends before it begins",
        fix=f"write `{'..'.join(reversed(dates.text.split('..')))}`",
    )


def canonical_exclusions(exclusions: Exclusions) -> dict[str, object]:
    """Return the value of `except` in its canonical form: only the keys in use."""
    form = {
        "weekdays": [WEEKDAYS[day] for day in _WEEK if day in exclusions.weekdays],
        "holidays": exclusions.holidays[0] if len(exclusions.holidays) == 1 else list(exclusions.holidays),
        "dates": [dates.text for dates in exclusions.dates],
        "shift": exclusions.shift and exclusions.shift.value,
    }
    return {key: value for key, value in form.items() if value}


@dataclass(frozen=True, slots=True, kw_only=True)
class Exclusion:
    """Reason why a time is excluded, and the moment until which the same reason applies."""

    reason: str
    until: datetime


def local_day(zone: str, instant: datetime) -> date:
    """Return the date that the clock of a zone shows at an instant."""
    offset = zone_named(zone).offset((instant - EPOCH) // _SECOND)
    return (instant.astimezone(UTC) + timedelta(seconds=offset)).date()


def end_of(zone: str, day: date) -> datetime:
    """Return the moment at which the day after a local day begins."""
    return (
        first_moment(zone, day + _ONE_DAY) if day.year < date.max.year else datetime.max.replace(tzinfo=UTC)
    )


def excluded_at(exclusions: Exclusions, zone: str, instant: datetime) -> Exclusion | None:
    """Return why `instant` is excluded; None if it is allowed. Dates come first, weekdays last."""
    day = local_day(zone, instant)
    for dates in _dates_on(exclusions, day):
        if dates.begin is None or dates.end is None:
            return Exclusion(reason=dates.text, until=end_of(zone, day if dates.yearly else dates.last))
        if dates.begin <= instant < dates.end:
            return Exclusion(reason=dates.text, until=dates.end)
    name = _holiday_or_weekday(exclusions, day)
    return None if name is None else Exclusion(reason=name, until=end_of(zone, day))


def is_affected(exclusions: Exclusions, day: date) -> bool:
    """Return whether any time of a local day is excluded."""
    return bool(_dates_on(exclusions, day) or _holiday_or_weekday(exclusions, day))


def is_closed(exclusions: Exclusions, day: date) -> bool:
    """Return whether a local day is excluded as a whole."""
    whole_days = any(dates.begin is None for dates in _dates_on(exclusions, day))
    return whole_days or _holiday_or_weekday(exclusions, day) is not None


def _holiday_or_weekday(exclusions: Exclusions, day: date) -> str | None:
    for code in exclusions.holidays:
        if name := holidays_of(code, day.year).get(day):
            return name
    weekday = day.isoweekday() % 7
    return WEEKDAY_NAMES[weekday] if weekday in exclusions.weekdays else None


def _dates_on(exclusions: Exclusions, day: date) -> list[ExcludedDates]:
    """Return the items of `dates` that exclude a day or a part of it."""
    if not exclusions.dates:
        spend(1)
        return []
    month = (day.year, day.month)
    if (candidates := exclusions.by_month.get(month)) is None:
        spend(len(exclusions.dates) // 10)
        first = day.replace(day=1)
        candidates = exclusions.by_month[month] = [
            dates for dates in exclusions.dates if _covers(dates, first) or _begins_in(dates, day)
        ]
    spend(1 + len(candidates) // 20)
    return [dates for dates in candidates if _covers(dates, day)]


def _begins_in(dates: ExcludedDates, month: date) -> bool:
    return dates.first.month == month.month and (dates.yearly or dates.first.year == month.year)


def _covers(dates: ExcludedDates, day: date) -> bool:
    if dates.yearly:
        day = day.replace(year=_LEAP_YEAR)
        if dates.last < dates.first:
            return not dates.last < day < dates.first
    return dates.first <= day <= dates.last
