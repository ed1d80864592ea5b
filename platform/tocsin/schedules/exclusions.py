"""The key `except` of a schedule: weekdays, dates and holidays on which it does not run.

Days are those of the schedule's time zone. `2026-12-27..2026-12-31` includes both days; a range of times ends before
its second one, and is converted to instants when it is parsed, so that a clock change cannot split it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from tocsin.clock import EPOCH
from tocsin.errors import ScheduleError
from tocsin.schedules.holiday_calendars import holidays_of
from tocsin.schedules.kinds import WEEKDAY_NAMES, WEEKDAYS
from tocsin.schedules.local import first_moment, resolve_wall
from tocsin.schedules.model import ExcludedDates, Exclusions, Shift
from tocsin.schedules.values import choice, wrong_type
from tocsin.schedules.zones import zone_named

KEYS = ("weekdays", "holidays", "dates", "shift")
MAX_DATES = 400
_DAY = r"[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TIME = rf"{_DAY}[T ][0-9]{{2}}:[0-9]{{2}}(?::[0-9]{{2}})?"
_DAYS = re.compile(rf"({_DAY})(?:\.\.({_DAY}))?")
_TIMES = re.compile(rf"({_TIME})\.\.({_TIME})")
_ONE_DAY = timedelta(days=1)
_SECOND = timedelta(seconds=1)
_WEEK = (1, 2, 3, 4, 5, 6, 0)  # from Monday to Sunday


def parse_exclusions(value: object, zone: str) -> Exclusions | None:
    """Return the value of `except`; None if it excludes nothing. Raises ScheduleError."""
    if not isinstance(value, Mapping):
        raise wrong_type("except", value, "an object with `weekdays`, `holidays` or `dates`")
    known = {str(key): content for key, content in value.items() if content is not None}
    if unknown := next((key for key in known if key not in KEYS), None):
        raise ScheduleError(
            code="unknown_field",
            field="except",
            detail=f"`{unknown[:40]}` is not a field of `except`",
            fix=f"write one of {', '.join(KEYS)}",
        )
    exclusions = Exclusions(
        weekdays=frozenset(_weekday(name) for name in _items("weekdays", known.get("weekdays"))),
        holidays=_calendar(known.get("holidays")),
        dates=tuple(_dates(text, zone) for text in _items("dates", known.get("dates"))),
        shift=Shift(choice("except", known["shift"], tuple(Shift))) if "shift" in known else None,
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


def _weekday(name: object) -> int:
    text = str(name).lower()
    if text in WEEKDAYS:
        return WEEKDAYS.index(text)
    similar = text[:3] if text[:3] in WEEKDAYS and text.isalpha() else ""
    raise ScheduleError(
        code="invalid_choice",
        field="except",
        detail=f"`{str(name)[:40]}` is not a weekday",
        fix=f"write `{similar}`" if similar else f"list each day: {', '.join(WEEKDAYS[n] for n in _WEEK)}",
    )


def _calendar(value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise wrong_type("except", value, "a code such as DE-BY for `holidays`")
    holidays_of(value, 2026)  # raises for an unknown code; any year has the same codes
    return value


def _dates(value: object, zone: str) -> ExcludedDates:
    text = value.isoformat() if isinstance(value, date) else str(value)
    try:
        if match := _DAYS.fullmatch(text):
            first = date.fromisoformat(match[1])
            last = date.fromisoformat(match[2] or match[1])
            normal = f"{first}" if first == last else f"{first}..{last}"
            return _in_order(ExcludedDates(text=normal, first=first, last=last), first <= last)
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
        fix="write `2026-12-24`, `2026-12-27..2026-12-31` or `2026-03-01T22:00..2026-03-02T04:00`",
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
        "holidays": exclusions.holidays,
        "dates": [dates.text for dates in exclusions.dates],
        "shift": exclusions.shift and exclusions.shift.value,
    }
    return {key: value for key, value in form.items() if value}


@dataclass(frozen=True, slots=True, kw_only=True)
class Excluded:
    """Reason why a time is excluded, and the moment until which the same reason applies."""

    reason: str
    until: datetime


def local_day(zone: str, instant: datetime) -> date:
    """Return the date that the clock of a zone shows at an instant."""
    offset = zone_named(zone).offset((instant - EPOCH) // _SECOND)
    return (instant.astimezone(UTC) + timedelta(seconds=offset)).date()


def _end_of(zone: str, day: date) -> datetime:
    return (
        first_moment(zone, day + _ONE_DAY) if day.year < date.max.year else datetime.max.replace(tzinfo=UTC)
    )


def excluded_at(exclusions: Exclusions, zone: str, instant: datetime) -> Excluded | None:
    """Return why `instant` is excluded; None if it is allowed. Dates come first, weekdays last."""
    day = local_day(zone, instant)
    for dates in _near(exclusions, day):
        if dates.begin is None or dates.end is None:
            return Excluded(reason=dates.text, until=_end_of(zone, dates.last))
        if dates.begin <= instant < dates.end:
            return Excluded(reason=dates.text, until=dates.end)
    name = holidays_of(exclusions.holidays, day.year).get(day) if exclusions.holidays else None
    if name is None and day.isoweekday() % 7 in exclusions.weekdays:
        name = WEEKDAY_NAMES[day.isoweekday() % 7]
    return None if name is None else Excluded(reason=name, until=_end_of(zone, day))


def is_affected(exclusions: Exclusions, day: date) -> bool:
    """Return whether any time of a local day is excluded."""
    return bool(
        day.isoweekday() % 7 in exclusions.weekdays
        or next(_near(exclusions, day), None)
        or (exclusions.holidays and day in holidays_of(exclusions.holidays, day.year))
    )


def _near(exclusions: Exclusions, day: date) -> Iterator[ExcludedDates]:
    return (dates for dates in exclusions.dates if dates.first <= day <= dates.last)
