"""Errors about items of a cron field, with a correction where the intention is clear.

`refuse_…` functions raise if the item has that error, and otherwise return; the others return the error.
"""

from __future__ import annotations

import re

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.kinds import DAY_OF_WEEK, HOUR, MONTH_NAMES, WEEKDAY_NAMES, FieldKind

_LONG_NAMES = frozenset(name.lower() for name in (*MONTH_NAMES, *WEEKDAY_NAMES))
_OTHER_NAMES = frozenset(("sept", "tues", "weds", "thur", "thurs"))


def refuse_long_names(kind: FieldKind, item: str) -> None:
    """Refuse long names: `monday-friday` must be `mon-fri`."""
    corrected = re.sub(
        "[a-z]+", lambda word: word[0][:3] if word[0] in _LONG_NAMES | _OTHER_NAMES else word[0], item
    )
    if corrected != item and corrected[:3] in kind.names:
        raise Correctable(
            code="cron_names",
            field=kind.name,
            detail=f"`{item[:40]}` is not a valid name in this field",
            instead=corrected,
            note=": only abbreviations with three letters are accepted",
        )


def syntax(kind: FieldKind, item: str) -> ScheduleError:
    """Return the error for text that is not an item."""
    detail = f"`{item[:40]}` is not a value, range or step" if item else "there is an empty item in the list"
    corrected = "*" + item if item.startswith("/") else item.replace("/-", "/")
    if not item or (corrected != item and re.fullmatch(r"[*0-9a-z-]+/[1-9][0-9]*", corrected)):
        return Correctable(code="cron_field_syntax", field=kind.name, detail=detail, instead=corrected)
    return ScheduleError(
        code="cron_field_syntax",
        field=kind.name,
        detail=detail,
        fix="write `*`, a value, `a-b`, `*/n`, `a-b/n`, or several of them with commas",
    )


def refuse_beyond(kind: FieldKind, item: str, low: str, high: str | None, step: str | None) -> None:
    """Refuse a range that exceeds the field's limits, with the range up to the limit: `0-24`, `0-60`, `0-31`."""
    if kind is HOUR and item == "24":
        raise Correctable(
            code="cron_field_range",
            field=kind.name,
            detail="`24` is outside 0-23",
            instead="0",
            note=": 0 is midnight",
        )
    if high is None or not (low.isdigit() and high.isdigit()):
        return
    first = max(int(low), kind.low)
    last = min(int(high), kind.high)
    if first <= last and (first, last) != (int(low), int(high)):
        raise Correctable(
            code="cron_field_range",
            field=kind.name,
            detail=f"`{item[:40]}` exceeds {kind.low}-{kind.high}",
            instead=f"{first}-{last}" + (f"/{step}" if step else ""),
        )


def out_of_range(kind: FieldKind, text: str) -> ScheduleError:
    """Return the error for a number outside of the field's range."""
    return ScheduleError(
        code="cron_field_range",
        field=kind.name,
        detail=f"`{text[:12]}` is outside {kind.low}-{kind.high}",
        fix=f"write a value from {kind.low} to {kind.high}",
    )


def no_name(kind: FieldKind, text: str) -> ScheduleError:
    """Return the error for a name that the field does not accept."""
    if kind.names:
        fix = f"write a number from {kind.low} to {kind.high}, or one of {', '.join(kind.names)}"
    else:
        fix = f"write a number from {kind.low} to {kind.high}: only month and dayOfWeek accept names"
    return ScheduleError(
        code="cron_names", field=kind.name, detail=f"`{text[:20]}` is not a valid name in this field", fix=fix
    )


def no_end(kind: FieldKind, item: str, value: int, step: int) -> Correctable:
    """Return the error for `5/15`, because schedulers disagree on where it ends."""
    only = value + step > kind.star_high
    return Correctable(
        code="cron_step",
        field=kind.name,
        detail=f"`{item}` has a start but no end",
        instead=str(value) if only else f"{value}-{kind.star_high}/{step}",
    )


def refuse_large_step(kind: FieldKind, item: str, low: str, step: int, span: int) -> None:
    """Refuse a step larger than the range: `*/90` in minutes matches only the first value."""
    if span >= 0 and step > max(span, 1):
        first = str(kind.low) if low == "*" else low
        unit = {"second": "s", "minute": "m", "hour": "h"}.get(kind.name)
        interval = f"`every: {step}{unit}`" if unit else "a schedule with `every`"
        raise Correctable(
            code="cron_step",
            field=kind.name,
            detail=f"`{item}` has a step larger than its range, so it matches {first} only",
            instead=first,
            note=f" if that is intended, or {interval} for a constant interval",
        )


def _range(low: int, high: int) -> str:
    return str(low) if low == high else f"{low}-{high}"


def reversed_range(kind: FieldKind, item: str, low: int, high: int, step: int) -> Correctable:
    """Return the error for `22-5`, which most schedulers never match."""
    size = kind.star_high - kind.low + 1
    note = ""
    if kind is DAY_OF_WEEK and high == 0 and step == 1:
        instead = f"{low}-7"
        note = ": 7 is Sunday, too"
    elif step == 1 and low <= kind.star_high:
        instead = f"{_range(low, kind.star_high)},{_range(kind.low, high)}"
    else:
        count = (high - low) % size // step + 1
        values = [(low - kind.low + n * step) % size + kind.low for n in range(count)]
        instead = ",".join(map(str, values))
    return Correctable(
        code="cron_reversed",
        field=kind.name,
        detail=f"`{item}` runs backwards and would match nothing",
        instead=instead,
        note=note,
    )
