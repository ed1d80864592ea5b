"""Parse a complete cron expression: refuse ambiguous ones, and create the tables for the evaluator.

Five fields (minute, hour, day-of-month, month, day-of-week) or six with leading seconds. The result is `CronTable`:
28 masks (month length x weekday of the 1st) tell which days match, a sorted tuple of minutes and one of seconds the
time of day. A table contains no zone and is shared by all jobs with the same expression.

The day fields are OR-ed when neither starts with `*`, otherwise AND-ed, as in vixie cron; `L`, `W` and `#` are
ordinary day conditions under that rule.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable, fully_corrected, in_ascii
from tocsin.schedules.fields import Field, parse_field
from tocsin.schedules.kinds import DAY_OF_MONTH, DAY_OF_WEEK, FIVE_FIELDS, SECOND

MAX_TEXT = 1000
ALIASES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_DAYS = (DAY_OF_MONTH, DAY_OF_WEEK)
_LENGTHS = (28, 29, 30, 31)
MONTH_LENGTHS = {1: (31,), 2: (28, 29), 3: (31,), 4: (30,), 5: (31,), 6: (30,)} | {
    7: (31,),
    8: (31,),
    9: (30,),
    10: (31,),
    11: (30,),
    12: (31,),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class CronTable:
    """Parsed expression, ready to evaluate. `text` is its normal form; `resolution` is 60 or 1 second.

    `wildcard`: the minute or the hour field starts with `*`, so the job follows elapsed local time.
    `either_day`: a day matches when one of the two day fields does; otherwise both must match.
    `day_masks[length - 28][weekday of the 1st]`: bit d is set when day d matches; weekday 0 is Sunday.
    `next_month[m]`: the first matching month >= m within the year, or 0.
    """

    text: str
    fields: tuple[Field, ...]
    resolution: int
    wildcard: bool
    every_day: bool
    either_day: bool
    seconds: tuple[int, ...]
    minutes: tuple[int, ...]
    next_month: tuple[int, ...]
    day_masks: tuple[tuple[int, ...], ...]


@lru_cache(maxsize=4096)
def parse_cron(text: str, both_days: bool = False) -> CronTable:
    """Parse an expression or alias. Pure. Raises ScheduleError with the field and the fix.

    `both_days`: always combine the two day fields with AND.
    """
    try:
        field_texts = _split(text)
        second, *fields = _fields(field_texts)
    except Correctable as error:
        raise fully_corrected(error, lambda instead: parse_cron(instead, both_days)) from None
    minute, hour, day, month, weekday = fields
    either = not (both_days or day.star or weekday.star)
    masks = tuple(tuple(_day_mask(day, weekday, n, first, either) for first in range(7)) for n in _LENGTHS)
    _refuse_never(field_texts, month, masks)
    normal_seconds = len(field_texts) == 6
    texts = [field.text for field in fields]
    return CronTable(
        text=" ".join([second.text, *texts] if normal_seconds else texts),
        fields=(second, *fields),
        resolution=1 if normal_seconds else 60,
        wildcard=minute.star or hour.star,
        every_day=all(masks[n - 28][0] == (2 << n) - 2 for n in _LENGTHS) and month.mask == (1 << 13) - 2,
        either_day=either,
        seconds=second.values(),
        minutes=_minutes_of_day(minute.mask, hour.mask),
        next_month=tuple(next((m for m in month.values() if m >= low), 0) for low in range(14)),
        day_masks=masks,
    )


def _fields(field_texts: list[str]) -> list[Field]:
    """Return the parsed fields, seconds first. An error in one offers a correction of the whole expression."""
    if len(field_texts) == 6:
        _refuse_ambiguous(field_texts)
    kinds = (SECOND, *FIVE_FIELDS)[-len(field_texts) :]
    # A star in one day field means that both must match, so it has a purpose when the other field is restricted.
    both = field_texts[-3] != "*" and field_texts[-1] != "*"
    fields = [] if len(field_texts) == 6 else [parse_field(SECOND, "0")]
    for n, (kind, field_text) in enumerate(zip(kinds, field_texts, strict=True)):
        try:
            fields.append(
                parse_field(kind, field_text, sole=not (both and kind in _DAYS and field_text[0] == "*"))
            )
        except Correctable as error:
            raise error.within(" ".join([*field_texts[:n], error.instead, *field_texts[n + 1 :]])) from None
    return fields


def _split(text: str) -> list[str]:
    text = plain_text(text)
    field_texts = ALIASES.get(text, text).split()
    if len(field_texts) not in (5, 6):
        raise ScheduleError(
            code="cron_fields",
            field="cron",
            detail=f"{len(field_texts)} field{'s' if len(field_texts) > 1 else ''} instead of five or six",
            fix="write minute, hour, day-of-month, month and day-of-week, optionally with seconds first",
        )
    return field_texts


def plain_text(text: str) -> str:
    """Return an expression without surrounding spaces. Raises ScheduleError unless it is one short line of ASCII."""
    text = text.strip(" \t")
    if not text:
        raise ScheduleError(
            code="cron_fields",
            field="cron",
            detail="the expression is empty",
            fix="write five fields such as `30 2 * * *`, or remove the schedule",
        )
    if len(text) > MAX_TEXT:
        raise ScheduleError(
            code="cron_too_long",
            field="cron",
            detail=f"the expression has more than {MAX_TEXT} characters",
            fix="write ranges and steps instead of long lists",
        )
    invalid = next((char for char in text if not (char == "\t" or " " <= char <= "~")), None)
    if invalid is not None:
        detail = f"the character U+{ord(invalid):04X} is not allowed in an expression"
        note = "ASCII digits, a plain hyphen and plain spaces on one line"
        if (plain := in_ascii(text)).isascii() and plain.isprintable():
            raise Correctable(
                code="cron_unicode", field="cron", detail=detail, instead=plain, note=f" in {note}"
            )
        raise ScheduleError(code="cron_unicode", field="cron", detail=detail, fix=f"write {note}")
    return text


def _refuse_ambiguous(field_texts: list[str]) -> None:
    if field_texts[0] == "*":
        raise Correctable(
            code="cron_fields",
            field="second",
            detail="six fields that start with `*`: five fields with one star too many, or every second",
            instead=_five_of(field_texts),
            note=" for five fields, or `every: 1s`, or `*/1` for the seconds",
        )
    literal = field_texts[0].isdigit() and int(field_texts[0][:4]) != 0 and field_texts[1].isdigit()
    if literal and field_texts[2:] == ["*"] * 4:
        six = " ".join([*field_texts[:2], "*/1", *field_texts[3:]])
        raise Correctable(
            code="cron_fields",
            field="cron",
            detail="six fields: either seconds come first, or a five-field line has one star too many",
            instead=" ".join(field_texts[:5]),
            note=f" for five fields, or `{six}` if seconds are meant",
        )


def _five_of(field_texts: list[str]) -> str:
    """Return the expression without the extra star: the last one, unless only removing the first is valid."""
    texts = [" ".join(field_texts[:5]), " ".join(field_texts[1:])]
    for text in texts:
        with suppress(ScheduleError):
            parse_cron(text)
            return text
    return texts[0]


def _minutes_of_day(minutes: int, hours: int) -> tuple[int, ...]:
    return tuple(h * 60 + m for h in range(24) if hours >> h & 1 for m in range(60) if minutes >> m & 1)


def _day_mask(day: Field, weekday: Field, length: int, first: int, either: bool) -> int:
    """Return the matching days as bits 1..length, for a month whose 1st is weekday `first`."""
    mask = 0
    special = _special_days(day, length, first)
    for number in range(1, length + 1):
        name = (first + number - 1) % 7
        by_day = bool((day.mask | special) >> number & 1)
        by_name = bool(
            weekday.mask >> name & 1
            or weekday.nth[name] >> ((number + 6) // 7) & 1
            or (weekday.last >> name & 1 and number > length - 7)
        )
        if (by_day or by_name) if either else (by_day and by_name):
            mask |= 1 << number
    return mask


def _special_days(day: Field, length: int, first: int) -> int:
    """Return the days of `L-n`, `nW` and `L-nW` as bits; a month without such a day has none."""
    if not (day.from_last or day.workdays or day.last_workdays):
        return 0
    mask = 0
    for number in range(1, length + 1):
        back = length - number
        if day.from_last >> back & 1:
            mask |= 1 << number
        if day.workdays >> number & 1 or day.last_workdays >> back & 1:
            mask |= 1 << _nearest_workday(number, length, first)
    return mask


def _nearest_workday(number: int, length: int, first: int) -> int:
    """Return the day from Monday to Friday that is nearest to a day, within its month."""
    weekday = (first + number - 1) % 7
    if weekday == 6:
        return number - 1 if number > 1 else number + 2
    if weekday == 0:
        return number + 1 if number < length else number - 2
    return number


def _refuse_never(field_texts: list[str], month: Field, masks: tuple[tuple[int, ...], ...]) -> None:
    # Every combination of month length and weekday of the 1st occurs within 400 years, so this needs no search.
    if any(any(masks[n - 28]) for m in month.values() for n in MONTH_LENGTHS[m]):
        return
    detail = "the expression never fires: no year has such a day"
    note = "; for a job that is only started manually, remove the schedule"
    if field_texts[-3].isdigit():
        raise Correctable(
            code="cron_never_fires",
            field="dayOfMonth",
            detail=detail,
            instead=" ".join([*field_texts[:-3], "L", *field_texts[-2:]]),
            note=f" for the last day of the month{note}",
        )
    raise ScheduleError(
        code="cron_never_fires", field="dayOfMonth", detail=detail, fix=f"write a day that exists{note}"
    )
