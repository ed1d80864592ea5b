"""Parse one field of a cron expression into a bit mask and a normalized text.

An item is `*`, `*/n`, a value, `a-b` or `a-b/n`; a field is a comma-separated list of items. Day-of-month also
accepts `L`, `L-3`, `15W`, `LW` and `L-3W`; day-of-week also `5L` and `1#2`. Whether a field *starts* with `*` matters
in two ways (how the two day fields combine, and whether the job follows elapsed time), so the normalized text keeps
the star.

Weakness: a list keeps its original order, so `1,2` and `2,1` count as two different schedules.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from tocsin.errors import ScheduleError
from tocsin.schedules import refusals
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.foreign_items import refuse_foreign_item
from tocsin.schedules.kinds import DAY_OF_MONTH, DAY_OF_WEEK, FieldKind

_ITEM = re.compile(r"(\*|[0-9]+|[a-z]+)(?:-([0-9]+|[a-z]+))?(?:/([0-9]+))?")
_NTH = re.compile(r"([0-9]+|[a-z]+)#([0-9]+)")
_LAST = re.compile(r"([0-9]+|[a-z]{3})l")
_FROM_LAST = re.compile(r"l(?:-([0-9]{1,2}))?(w)?")
_WORKDAY = re.compile(r"([0-9]+)w")
_MAX_DAYS_BEFORE_END = 30  # the first day of a month of 31 days


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """Parsed field. Bit v of `mask` is set when v matches; weekdays are 0-6 from Sunday.

    Day-of-month: bit n of `from_last` is `L-n`, and bit 0 `L`; bit n of `workdays` is `nW`; bit n of `last_workdays`
    is `L-nW`, and bit 0 `LW`. Day-of-week: bit w of `last` is `wL`; bit n of `nth[w]` is `w#n`.
    """

    text: str
    star: bool
    mask: int = 0
    from_last: int = 0
    workdays: int = 0
    last_workdays: int = 0
    last: int = 0
    nth: tuple[int, ...] = (0,) * 7

    def values(self) -> tuple[int, ...]:
        return tuple(v for v in range(self.mask.bit_length()) if self.mask >> v & 1)


@dataclass(slots=True)
class _Gathered:
    """Combined matches of a field's items; see Field."""

    mask: int = 0
    from_last: int = 0
    workdays: int = 0
    last_workdays: int = 0
    last: int = 0
    nth: list[int] = field(default_factory=lambda: [0] * 7)


def parse_field(kind: FieldKind, text: str, *, sole: bool = True) -> Field:
    """Parse one field. Raises ScheduleError with the field and the fix.

    With a step larger than the range only the first value matches. As part of a list this is a common crontab idiom
    and is accepted; as the only item it is refused, unless `sole` is False: then its star has a purpose, because it
    makes both day fields match.
    """
    items = text.lower().split(",")
    gathered = _Gathered()
    texts = []
    for n, item in enumerate(items):
        try:
            texts.append(_item(kind, item, gathered, sole=sole and len(items) == 1))
        except Correctable as error:
            following = [_corrected(kind, other) for other in items[n + 1 :]]
            raise error.within(",".join(filter(None, [*items[:n], error.instead, *following]))) from None
    star = text.startswith("*")
    return Field(
        text=",".join(texts),
        star=star,
        mask=gathered.mask,
        from_last=gathered.from_last,
        workdays=gathered.workdays,
        last_workdays=gathered.last_workdays,
        last=gathered.last,
        nth=tuple(gathered.nth),
    )


def _corrected(kind: FieldKind, item: str) -> str:
    """Return the item, or its correction."""
    try:
        _item(kind, item, _Gathered(), sole=False)
    except Correctable as error:
        return error.instead
    except ScheduleError:
        pass
    return item


def _item(kind: FieldKind, item: str, gathered: _Gathered, *, sole: bool) -> str:
    """Add the item's matches to `gathered`; return its normal form."""
    refusals.refuse_long_names(kind, item)
    refuse_foreign_item(kind.name, item, kind.low, kind.high)
    if kind is DAY_OF_MONTH and (normal := _special_day(kind, item, gathered)):
        return normal
    if kind is DAY_OF_WEEK and (match := _LAST.fullmatch(item)):
        day = _value(kind, match[1]) % 7
        gathered.last |= 1 << day
        return f"{day}L"
    if kind is DAY_OF_WEEK and (match := _NTH.fullmatch(item)):
        day, week = _nth(kind, match[1], match[2])
        gathered.nth[day] |= 1 << week
        return f"{day}#{week}"
    bits, normal = _plain_item(kind, item, sole=sole)
    gathered.mask |= bits
    return normal


def _special_day(kind: FieldKind, item: str, gathered: _Gathered) -> str | None:
    """Add `L`, `L-3`, `LW`, `L-3W` or `15W` to `gathered`; None for any other item."""
    if match := _FROM_LAST.fullmatch(item):
        back = int(match[1] or 0)
        if back > _MAX_DAYS_BEFORE_END or match[1] == "0":
            raise Correctable(
                code="cron_field_range",
                field=kind.name,
                detail=f"no month has {back} days before its last one" if back else "`L-0` is the last day",
                instead=f"{'L' if not back else 1}{match[2] or ''}".upper(),
            )
        if match[2]:
            gathered.last_workdays |= 1 << back
        else:
            gathered.from_last |= 1 << back
    elif match := _WORKDAY.fullmatch(item):
        gathered.workdays |= 1 << _value(kind, match[1])
        return f"{int(match[1])}W"
    else:
        return None
    return item.upper()


def _nth(kind: FieldKind, day: str, week: str) -> tuple[int, int]:
    number = int(week)
    value = _value(kind, day) % 7
    if not 1 <= number <= 5:
        raise Correctable(
            code="cron_field_range",
            field=kind.name,
            detail=f"`{day}#{week}` requests weekday number {week[:12]} of a month",
            instead=f"{day}L" if number else f"{day}#1",
            note=" for the last one, or a number from 1 to 5 after `#`" if number else "",
        )
    return value, number


def _plain_item(kind: FieldKind, item: str, *, sole: bool) -> tuple[int, str]:
    match = _ITEM.fullmatch(item)
    if match is None or (match[1] == "*" and match[2] is not None):
        raise refusals.syntax(kind, item)
    step = _step(kind, item, match[3])
    if match[1] == "*":
        low = kind.low
        high = kind.star_high
        normal = "*"
    else:
        refusals.refuse_beyond(kind, item, match[1], match[2], match[3])
        low = _value(kind, match[1])
        high = low if match[2] is None else _value(kind, match[2])
        normal = str(low % 7 if kind is DAY_OF_WEEK else low) if match[2] is None else f"{low}-{high}"
    if match[3] is not None:
        normal += f"/{step}"
        if match[1] != "*" and match[2] is None:
            raise refusals.no_end(kind, item, low, step)
        if sole:
            refusals.refuse_large_step(kind, item, match[1], step, high - low)
    if high < low:
        raise refusals.reversed_range(kind, item, low, high, step)
    return _mask(kind, low, high, step), normal


def _mask(kind: FieldKind, low: int, high: int, step: int) -> int:
    bits = 0
    for value in range(low, high + 1, step):
        bits |= 1 << (value % 7 if kind is DAY_OF_WEEK else value)
    return bits


def _value(kind: FieldKind, text: str) -> int:
    if text.isdigit():
        value = int(text)
        if not kind.low <= value <= kind.high:
            raise refusals.out_of_range(kind, text)
        return value
    if text in kind.names:
        return kind.number(text)
    raise refusals.no_name(kind, text)


def _step(kind: FieldKind, item: str, text: str | None) -> int:
    step = 1 if text is None else int(text)
    if step == 0:
        raise ScheduleError(
            code="cron_step",
            field=kind.name,
            detail=f"`{item}` has a step of zero",
            fix="write a step of 1 or more",
        )
    return step
