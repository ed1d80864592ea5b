"""Parse and validate single values: durations, times and choices.

Durations are text as in Go (`1h30m10s`, `90s`, `250ms`) or a number of seconds; milliseconds are the smallest unit.
Times are RFC 3339 text or `datetime`. Every error is a ScheduleError with the field.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from fractions import Fraction
from functools import lru_cache

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable

_PART = r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|h|m|s)"
_DURATION = re.compile(f"(?:{_PART})+")
_UNIT_MS = {"h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
_LOOSE_MS = _UNIT_MS | {"d": 86_400_000, "w": 604_800_000}
_UNIT_OF = {
    word: unit
    for unit, spellings in (
        ("ms", "ms msec msecs millisecond milliseconds"),
        ("s", "s sec secs second seconds"),
        ("m", "m min mins minute minutes"),
        ("h", "h hr hrs hour hours"),
        ("d", "d day days"),
        ("w", "w week weeks"),
    )
    for word in spellings.split()
}
_LOOSE_PART = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)\s*([a-z]+)\s*")
_ISO = re.compile(r"p((?:[0-9]+[wd])*)(?:t((?:[0-9]+[hms])+))?")
_INSTANT = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]{1,6})?)?(Z|[+-][0-9]{2}:?[0-9]{2})?"
)
_ZERO = timedelta(0)


_TYPE_NAMES: dict[type, str] = {
    bool: "true or false",
    int: "a number",
    float: "a number",
    str: "a text",
    list: "a list",
    dict: "an object",
    type(None): "an empty value",
}


def kind_of(value: object) -> str:
    """Return the type of a document's value in words: `a text`, `a number` …"""
    return _TYPE_NAMES.get(type(value), "this")


def wrong_type(field: str, value: object, expected: str) -> ScheduleError:
    """Return the error for a value whose type is not allowed in `field`."""
    return ScheduleError(
        code="invalid_type",
        field=field,
        detail=f"{kind_of(value)} is not allowed here",
        fix=f"write {expected}",
    )


def duration(field: str, value: object, *, low: timedelta, high: timedelta) -> timedelta:
    """Return a duration from text, seconds or timedelta, within [low, high]. Raises ScheduleError."""
    if isinstance(value, bool) or not isinstance(value, str | int | float | timedelta):
        raise wrong_type(field, value, "a duration such as `15m`")
    try:
        span = _from_text(field, value) if isinstance(value, str) else _from_number(field, value)
    except Correctable as error:
        duration(field, error.instead, low=low, high=high)  # the corrected value may be out of range
        raise
    if isinstance(value, float) and value < 0 and not span:
        span = -timedelta.resolution  # a tiny negative number must stay negative
    if not low <= span <= high:
        bound, which = (low, "shortest") if span < low else (high, "longest")
        raise Correctable(
            code="duration_range",
            field=field,
            detail=f"the duration is outside {duration_text(low)} to {duration_text(high)}",
            instead=duration_text(bound) if isinstance(value, str) else str(seconds_number(bound)),
            note=f", the {which}",
        )
    return span


@lru_cache(maxsize=256)  # the jobs of a file or a request have few different durations
def _from_text(field: str, text: str) -> timedelta:
    if len(text) <= 60 and _DURATION.fullmatch(text):
        parts = re.findall(_PART, text)
        ms = sum((Fraction(amount) * _UNIT_MS[unit] for amount, unit in parts), Fraction(0))
        if ms.denominator == 1:
            return _milliseconds(field, int(ms))
    detail = f"`{text[:60]}` is not a valid duration"
    if (corrected := meant_duration(text)) is not None:
        days = field == "every" and re.search(r"(^|[0-9]) *[dw]", text.lower())
        note = " for elapsed time, or a cron expression for calendar days" if days else ""
        raise Correctable(code="duration_syntax", field=field, detail=detail, instead=corrected, note=note)
    raise ScheduleError(
        code="duration_syntax",
        field=field,
        detail=detail,
        fix="write hours, minutes and seconds such as `1h30m`, `90s` or `250ms`",
    )


def meant_duration(text: str) -> str | None:
    """Return the probable meaning of `5 min`, `1d12h`, `-5m`, `PT90M`, `hour` or `90`; None if it is unclear."""
    text_left = text.strip().lower().lstrip("-+").replace(" and ", " ").replace(",", " ")
    text_left += "s" if re.fullmatch(r"[0-9]{1,9}", text_left) else ""
    if len(text_left) > 2 and (iso := _ISO.fullmatch(text_left)):
        text_left = iso[1] + (iso[2] or "")
    elif len(text_left) > 2 and text_left in _UNIT_OF:
        text_left = f"1 {text_left}"
    parts = _LOOSE_PART.findall(text_left)
    if len(text_left) > 60 or "".join(map("".join, parts)) != re.sub(r"\s", "", text_left):
        return None
    if not parts or not all(word in _UNIT_OF for _, word in parts):
        return None
    normalized = [(amount, _UNIT_OF[word]) for amount, word in parts]
    ms = sum((Fraction(amount) * _LOOSE_MS[unit] for amount, unit in normalized), Fraction(0))
    if ms.denominator != 1 or ms >= 10**14:
        return None
    joined = "".join(amount + unit for amount, unit in normalized)
    return joined if _DURATION.fullmatch(joined) else duration_text(timedelta(milliseconds=int(ms)))


def _from_number(field: str, value: float | timedelta) -> timedelta:
    if isinstance(value, timedelta):
        ms, remainder = divmod(value, timedelta(milliseconds=1))
        exact = remainder == _ZERO
    elif isinstance(value, float):
        exact = math.isfinite(value) and abs(value) < 1e12 and abs(value * 1000 - round(value * 1000)) < 1e-6
        ms = round(value * 1000) if exact else 0
    else:
        ms = value * 1000
        exact = True
    if not exact:
        raise ScheduleError(
            code="duration_syntax",
            field=field,
            detail="the duration is not a whole number of milliseconds",
            fix="write at most three decimal places",
        )
    return _milliseconds(field, ms)


def _milliseconds(field: str, ms: int) -> timedelta:
    try:
        return timedelta(milliseconds=ms)
    except OverflowError:
        raise ScheduleError(
            code="duration_range",
            field=field,
            detail="the duration is too long",
            fix="write a shorter duration",
        ) from None


def seconds_number(span: timedelta) -> int | float:
    """Return the seconds of a duration: an int when whole, otherwise a float that parses to the same value."""
    micros = span // timedelta(microseconds=1)
    return micros // 1_000_000 if micros % 1_000_000 == 0 else micros / 1_000_000


def duration_text(span: timedelta) -> str:
    """Return the shortest text of a duration in hours, minutes, seconds and milliseconds: `1h30m`, `0s`."""
    ms = span // timedelta(milliseconds=1)
    text = ""
    for unit, size in _UNIT_MS.items():
        amount, ms = divmod(ms, size)
        text += f"{amount}{unit}" if amount else ""
    return text or "0s"


def wall_or_instant(field: str, value: object, *, zoned: bool = False) -> datetime:
    """Return a datetime from RFC 3339 text or a datetime; naive if it has no offset. Raises ScheduleError.

    `zoned`: a time zone is known, so the correction needs no offset.
    """
    if isinstance(value, datetime):
        return value
    if isinstance(value, date) or not isinstance(value, str):
        raise wrong_type(field, value, "a time such as `2026-03-08T02:30:00Z`")
    text = value.strip(" ").upper()
    if len(text) <= 40 and _INSTANT.fullmatch(text):
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            pass  # month 13 or hour 25: same error as for any other invalid text
    if day_or_none(text):
        raise Correctable(
            code="instant_syntax",
            field=field,
            detail=f"`{text}` is a date without a time",
            instead=f"{text}T00:00:00" + ("" if zoned else "Z"),
            note=" for its beginning" + ("" if zoned else " in UTC"),
        )
    raise ScheduleError(
        code="instant_syntax",
        field=field,
        detail=f"`{value[:60]}` is not a valid date and time",
        fix="write a time such as `2026-03-08T02:30:00Z`",
    )


def day_or_none(value: object) -> date | None:
    """Return the date of a text such as `2026-03-08`, or of a date; None for anything else."""
    if isinstance(value, str) and re.fullmatch(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", value):
        with suppress(ValueError):
            return date.fromisoformat(value)
    return value if type(value) is date else None


def instant(field: str, value: object) -> datetime:
    """Return an aware UTC datetime. Raises ScheduleError if it is naive, invalid or out of range."""
    parsed = wall_or_instant(field, value)
    if parsed.utcoffset() is None:
        raise Correctable(
            code="instant_naive",
            field=field,
            detail="the time has no offset, so it is ambiguous",
            instead=f"{parsed.isoformat()}Z",
            note=", or an offset such as `+01:00`",
        )
    try:
        return parsed.astimezone(UTC)
    except OverflowError:
        raise ScheduleError(
            code="instant_syntax",
            field=field,
            detail="the time is outside the years 1 to 9999 in UTC",
            fix="write a time within these years",
        ) from None


def instant_text(when: datetime) -> str:
    """Return RFC 3339 in UTC with `Z`; microseconds only if they are not zero."""
    return when.astimezone(UTC).replace(tzinfo=None).isoformat() + "Z"


def choice(field: str, value: object, allowed: tuple[str, ...]) -> str:
    """Return a value of a fixed list. Raises ScheduleError `invalid_choice`."""
    if isinstance(value, str) and value in allowed:
        return str(value)
    raise ScheduleError(
        code="invalid_choice",
        field=field,
        detail=f"`{str(value)[:40]}` is not one of the allowed values",
        fix=f"write {' or '.join(f'`{option}`' for option in allowed)}",
    )
