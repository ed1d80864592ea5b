"""Translate a schedule with `dialect: quartz`, `eventbridge`, `jenkins` or `systemd` into the keys of tocsin.

The rules of the other scheduler apply strictly: text that it would reject is rejected here as well, with the reason.
The result is an ordinary mapping, which `parse` validates like any other; the dialect itself is not stored.

Weakness: lists of years have no equivalent. Jenkins's `H` gives a number made from the job's name, but not the one
that Jenkins would choose.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from datetime import date, timedelta
from enum import StrEnum

from tocsin.errors import ScheduleError
from tocsin.schedules.dialects import quartz, systemd
from tocsin.schedules.foreign_items import hashed, without_large_step
from tocsin.schedules.kinds import DAY_OF_MONTH, DAY_OF_WEEK, FIVE_FIELDS, SECOND, FieldKind
from tocsin.schedules.local import first_moment
from tocsin.schedules.values import instant_text


class Dialect(StrEnum):
    """Scheduler whose syntax an expression has."""

    QUARTZ = "quartz"
    EVENTBRIDGE = "eventbridge"
    JENKINS = "jenkins"
    SYSTEMD = "systemd"


_STEP = re.compile(r"(\*|[0-9]+|[a-z]{3})?(?:-([0-9]+|[a-z]{3}))?/([0-9]+)")
_RANGE = re.compile(r"([0-9]+|[a-z]{3})-([0-9]+|[a-z]{3})")
_WEEK = re.compile(r"([1-7]|[a-z]{3})(#[1-5]|l)")
_YEARS = re.compile(r"((?:19|20)[0-9]{2})(?:-((?:19|20)[0-9]{2}))?")
_CALL = re.compile(r"(cron|rate|at)\((.*)\)")
_SPREAD = {
    "@hourly": "H * * * *",
    "@daily": "H H * * *",
    "@midnight": "H H(0-2) * * *",
    "@weekly": "H H * * H",
    "@monthly": "H H H * *",
    "@yearly": "H H H H *",
    "@annually": "H H H H *",
}


def translate(dialect: Dialect, texts: Sequence[str], *, zone: str, job: str) -> dict[str, object]:
    """Return the keys of a schedule that means the same as all expressions. Raises ScheduleError with the reason.

    `zone` bounds the years of an expression; `job` is the name from which Jenkins's `H` gets its number.
    """
    return _combined(dialect, [_translate(dialect, text.strip(), zone, job) for text in texts])


def _combined(dialect: Dialect, parts: list[dict[str, object]]) -> dict[str, object]:
    """Return the keys of several translations as one schedule with `any`."""
    if len(parts) == 1:
        return parts[0]
    texts: list[object] = []
    keys: dict[str, object] = {}
    for part in parts:
        match part:
            case {"any": list(lines)}:
                texts += lines
            case {"cron": text}:
                texts.append(text)
            case _:
                texts.append(f"every {part['every']}" if "every" in part else f"at {part['at']}")
        # All dialects require both day fields to match, so `dayMatch` of one part is right for the others.
        keys |= {key: value for key, value in part.items() if key not in ("any", "cron", "every", "at")}
    if len({(part.get("timeZone"), part.get("start"), part.get("end")) for part in parts}) > 1:
        raise ScheduleError(
            code="cron_dialect",
            field="any",
            detail=f"the {dialect} expressions have different time zones or years",
            fix="write the same in all of them, or create a job for each",
        )
    return {"any": texts, **keys}


def _translate(dialect: Dialect, text: str, zone: str, job: str) -> dict[str, object]:
    match dialect:
        case Dialect.QUARTZ:
            return _quartz(text, zone)
        case Dialect.EVENTBRIDGE:
            return _eventbridge(text, zone)
        case Dialect.JENKINS:
            return _jenkins(text, job)
        case Dialect.SYSTEMD:
            keys = systemd.keys_of(text)
            if keys is None:
                raise _refusal(dialect, "its syntax is unknown", "write a value such as `Mon..Fri 07:30`")
            years = keys.pop("years", None)
            return keys | (_bounds(dialect, str(years), str(keys.get("timeZone", zone))) if years else {})


def _refusal(dialect: Dialect, reason: str, fix: str) -> ScheduleError:
    article = "an" if dialect is Dialect.EVENTBRIDGE else "a"
    return ScheduleError(
        code="cron_dialect", field="cron", detail=f"not {article} {dialect} expression: {reason}", fix=fix
    )


def _count(dialect: Dialect, fields: list[str], expected: tuple[int, ...], names: str) -> None:
    if len(fields) not in expected:
        number = f"{len(fields)} field{'' if len(fields) == 1 else 's'}"
        raise _refusal(dialect, f"it has {number}", f"write {names}, or remove `dialect`")


def _quartz(text: str, zone: str) -> dict[str, object]:
    fields = text.lower().split()
    names = "second, minute, hour, day of month, month and day of week, optionally with a year"
    _count(Dialect.QUARTZ, fields, (6, 7), names)
    return _counted_from_sunday(Dialect.QUARTZ, fields[:6], fields[6:], zone)


def _eventbridge(text: str, zone: str) -> dict[str, object]:
    call = _CALL.fullmatch(text)
    if call and call[1] == "rate":
        if (interval := quartz.rate(text)) is None:
            raise _refusal(
                Dialect.EVENTBRIDGE, "its rate is unknown", "write a rate such as `rate(5 minutes)`"
            )
        return {"every": interval.text.removeprefix("every: ")}
    if call and call[1] == "at":
        return {"at": call[2], "timeZone": zone}
    fields = (call[2] if call else text).lower().split()
    names = "minute, hour, day of month, month, day of week and year"
    _count(Dialect.EVENTBRIDGE, fields, (6,), names)
    return _counted_from_sunday(Dialect.EVENTBRIDGE, ["0", *fields[:5]], fields[5:], zone)


def _counted_from_sunday(
    dialect: Dialect, fields: list[str], year: list[str], zone: str
) -> dict[str, object]:
    """Translate six fields, seconds first, in which 1 is Sunday and `?` leaves one of the day fields open."""
    if (fields[3] == "?") == (fields[5] == "?"):
        raise _refusal(
            dialect,
            "exactly one of day of month and day of week must be `?`",
            "write `?` in one of them, or remove `dialect`: Spring's expressions need none",
        )
    weekday = fields[5]
    if "#" in weekday and "," in weekday:
        raise _refusal(dialect, "it has a list with `#`", "write one weekday with `#`, or two jobs")
    if dialect is Dialect.EVENTBRIDGE and "/" in weekday:
        raise _refusal(dialect, "it has a step in day of week", "write a list of weekdays such as `MON,WED`")
    kinds = (SECOND, *FIVE_FIELDS)
    texts = [
        "*" if text == "?" else ",".join(_item(dialect, kind, item) for item in text.split(","))
        for kind, text in zip(kinds, fields, strict=True)
    ]
    return {"cron": _expression(texts)} | _bounds(dialect, "".join(year), zone)


def _expression(texts: list[str]) -> str:
    """Return the fields as an expression, without seconds that have no effect."""
    second, *front = texts
    if second == "0":
        return " ".join(front)
    if front[1] == "*":
        front[1] = "*/1"  # six fields with many stars are refused as a probable mistake
    return " ".join(["*/1" if second == "*" else second, *front])


def _item(dialect: Dialect, kind: FieldKind, item: str) -> str:
    """Translate an item: steps without an end, ranges that wrap, and weekdays counted from 1."""
    if kind is DAY_OF_WEEK:
        if item == "l":
            return "6"
        if match := _WEEK.fullmatch(item):
            return f"{_number(dialect, kind, match[1])}{match[2].upper()}"
    if dialect is Dialect.QUARTZ and item[:3] in kind.names:
        item = item.partition("/")[0]  # Quartz ignores a step after a name
    if match := _STEP.fullmatch(item):
        if int(match[3]) == 0:
            raise _refusal(dialect, f"`{item}` has a step of zero", "write a step of 1 or more")
        low = kind.low if match[1] in (None, "*") else _number(dialect, kind, match[1])
        high = _number(dialect, kind, match[2]) if match[2] else kind.star_high
        return _spread(kind, low, high, int(match[3]))
    if match := _RANGE.fullmatch(item):
        return _spread(kind, _number(dialect, kind, match[1]), _number(dialect, kind, match[2]), 1)
    if item == "*" or (kind is DAY_OF_MONTH and not item.isdigit()):
        return item.upper()
    return str(_number(dialect, kind, item))


def _number(dialect: Dialect, kind: FieldKind, text: str) -> int:
    if text in kind.names:
        return kind.number(text)
    if text.isascii() and text.isdigit():
        # Weekdays are 1 to 7 in these dialects.
        value = int(text) - (1 if kind is DAY_OF_WEEK else 0)
        if kind.low <= value <= kind.star_high:
            return value
    raise _refusal(dialect, f"`{text[:20]}` is not a value of {kind.name}", "write a value that it has")


def _spread(kind: FieldKind, low: int, high: int, step: int) -> str:
    """Return a range with a step; if it wraps at the end of the field, as two ranges or a list."""
    if low <= high:
        if step == 1:
            return str(low) if low == high else f"{low}-{high}"
        if low + step > high:
            return str(low)
        return f"*/{step}" if (low, high) == (kind.low, kind.star_high) else f"{low}-{high}/{step}"
    if step == 1:
        return f"{_spread(kind, low, kind.star_high, 1)},{_spread(kind, kind.low, high, 1)}"
    size = kind.star_high - kind.low + 1
    values = [(low - kind.low + n) % size + kind.low for n in range(0, high - low + size + 1, step)]
    return ",".join(map(str, sorted(values)))


def _bounds(dialect: Dialect, years: str, zone: str) -> dict[str, object]:
    """Return `2027` or `2027-2029` as `start` and `end` in local time."""
    if years in ("", "*", "?"):
        return {}
    if (match := _YEARS.fullmatch(years)) is None:
        raise _refusal(
            dialect,
            f"its years `{years[:20]}` have no equivalent",
            "write `start` and `end` without `dialect`",
        )
    first = int(match[1])
    last = int(match[2] or match[1])
    begin, end = (first_moment(zone, date(year, 1, 1)) for year in (first, last + 1))
    return {"start": instant_text(begin), "end": instant_text(end - timedelta(seconds=1))}


def _jenkins(text: str, job: str) -> dict[str, object]:
    """Translate the lines of a trigger: expressions, comments, and a time zone in the first one."""
    lines = [line.strip() for line in text.split("\n")]
    zone = {"timeZone": lines.pop(0).removeprefix("TZ=")} if text.startswith("TZ=") else {}
    lines = [line for line in lines if line and not line.startswith("#")] or [""]
    return _combined(Dialect.JENKINS, [_jenkins_line(line, job) for line in lines]) | zone


def _jenkins_line(text: str, job: str) -> dict[str, object]:
    """Translate five fields; both day fields must match, as in Jenkins."""
    fields = _SPREAD.get(text, text).lower().split()
    _count(Dialect.JENKINS, fields, (5,), "minute, hour, day of month, month and day of week")
    texts = [
        ",".join(_jenkins_item(kind, item, job) for item in field.split(","))
        for kind, field in zip(FIVE_FIELDS, fields, strict=True)
    ]
    both = not texts[2].startswith("*") and not texts[4].startswith("*")
    return {"cron": " ".join(texts)} | ({"dayMatch": "all"} if both else {})


def _jenkins_item(kind: FieldKind, item: str, job: str) -> str:
    try:
        item = hashed(kind, item, zlib.crc32(f"{job}/{kind.name}".encode())) or item
    except ValueError as error:
        raise _refusal(
            Dialect.JENKINS, f"`{item.upper()}` is not a value of {kind.name}", str(error)
        ) from None
    return without_large_step(item, kind.low, kind.high if "-" in item else kind.star_high)
