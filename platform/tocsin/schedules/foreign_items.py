"""Items of other cron dialects: Quartz's `?`, Jenkins's `H`, a random `R`.

Weakness: in corrections, `H` and `R` are replaced by a value derived from the item's text, so everyone gets the same
one. With `dialect: jenkins` it is derived from the job's name.
"""

from __future__ import annotations

import re
import zlib

from tocsin.schedules.corrections import Correctable
from tocsin.schedules.kinds import DAY_OF_MONTH, FieldKind

_HASHED = re.compile(r"[hr](?:\(([0-9]{1,2})-([0-9]{1,2})\))?(?:/([0-9]{1,2}))?")
_STEPPED = re.compile(r"(?:\*|([0-9]+)-([0-9]+))/([0-9]+)")
_LAST_FIRST = re.compile(r"l([0-7])")
_WEEKDAY_FIRST = re.compile(r"w(0?[1-9]|[12][0-9]|3[01])")
_UNTIL_LAST = re.compile(r"(0?[1-9]|[12][0-9]|30)-l")
_SPREAD = "; any value works, and `jitter` spreads the load"


def refuse_foreign_item(field: str, item: str, low: int, high: int) -> None:
    """Raise Correctable if an item belongs to another dialect; `low` and `high` are the field's limits."""
    detail = instead = note = ""
    if item == "?":
        detail = "`?` means any day in Quartz"
        instead = "*"
        note = ", and count weekdays from 0 = Sunday, or use names such as `mon`"
    elif match := _HASHED.fullmatch(item):
        detail = f"`{item[0].upper()}` means a value chosen by the scheduler"
        instead = _picked(zlib.crc32(item.encode()), match, low, 28 if field == "dayOfMonth" else high)
        note = _SPREAD
    elif field == "dayOfMonth" and item == "wl":
        detail = "`WL` has the letters in another order"
        instead = "LW"
    elif field == "dayOfMonth" and (match := _WEEKDAY_FIRST.fullmatch(item)):
        detail = f"`{item.upper()}` has the letter first"
        instead = f"{match[1]}W"
    elif field == "dayOfMonth" and (match := _UNTIL_LAST.fullmatch(item)):
        detail = "`L` cannot end a range"
        instead = f"{match[1]}-31"
    elif field == "dayOfWeek" and (match := _LAST_FIRST.fullmatch(item)):
        detail = f"`{item}` has the letter first"
        instead = f"{match[1]}L"
    elif field == "dayOfWeek" and item == "l":
        detail = "`L` alone does not specify a weekday"
        instead = "6L"
        note = " for the last Saturday of the month, or `6` for every Saturday"
    if instead:
        raise Correctable(code="cron_dialect", field=field, detail=detail, instead=instead, note=note)


def without_large_step(item: str, low: int, high: int) -> str:
    """Return an item whose step leaves one value as that value: only hand-written cron refuses `*/60`."""
    if match := _STEPPED.fullmatch(item):
        first, last = (int(match[1]), int(match[2])) if match[1] else (low, high)
        if low <= first <= last <= high and int(match[3]) > max(last - first, 1):
            return str(first)
    return item


def hashed(kind: FieldKind, item: str, drawn: int) -> str | None:
    """Return Jenkins's `H` as the value that the number `drawn` selects; None for any other item.

    Raises ValueError with the valid form for a range or step that Jenkins rejects.
    """
    match = _HASHED.fullmatch(item) if item.startswith("h") else None
    if match is None:
        return None
    high = 28 if kind is DAY_OF_MONTH else kind.star_high
    first, last = (int(match[1]), int(match[2])) if match[1] else (kind.low, high)
    if not kind.low <= first <= last <= kind.high:
        raise ValueError(f"write an ascending range within {kind.low}-{kind.high}")
    if not 1 <= int(match[3] or 1) <= last - first + 1:
        raise ValueError(f"write a step from 1 to {last - first + 1}")
    if int(match[3] or 1) == 1:  # to Jenkins, `H/1` is one value as well
        return str(first + drawn % (last - first + 1))
    return _picked(drawn, match, kind.low, high)


def _picked(drawn: int, match: re.Match[str], low: int, high: int) -> str:
    """Return a value, or a start with the step, within the range of the item or field."""
    first, last = (int(match[1]), int(match[2])) if match[1] else (low, high)
    if match[3] is None or last - first < int(match[3]):
        return str(first + drawn % max(last - first + 1, 1))
    step = max(int(match[3]), 1)
    start = first + drawn % step
    return f"{start}-{last}/{step}"
