"""Read a schedule in tocsin's own syntax; `cron` and `fields` know that of cron expressions.

A text is a cron expression, an alias, `every 15m`, `@every 15m` or `at <time>`; a colon after `every` and `at`, as in
a file, is accepted. A mapping has exactly one of `cron`, `every` (or `everySec`), `at` and `any`, and optional keys.
Keys with the value None count as missing, so that a dumped request model can be parsed. Every error is a
ScheduleError with the field and the fix.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import TypedDict

from tocsin.clock import EPOCH
from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.cron import MAX_TEXT
from tocsin.schedules.exclusions import parse_exclusions
from tocsin.schedules.local import YEARS, first_moment, resolve_wall
from tocsin.schedules.model import (
    AtSchedule,
    CalendarSchedule,
    CronSchedule,
    DayMatch,
    EverySchedule,
    Fold,
    Gap,
    Schedule,
)
from tocsin.schedules.values import choice, day_or_none, duration, instant, wall_or_instant, wrong_type
from tocsin.schedules.zones import zone_named

MIN_EVERY = timedelta(seconds=1)
MAX_EVERY = timedelta(days=366)
MAX_JITTER = timedelta(hours=1)
KEYS = (
    "cron", "every", "everySec", "at", "anchor", "timeZone", "gap", "fold", "start", "end", "jitter",
    "jitterSec", "dayMatch", "any", "except", "dialect",
)  # fmt: skip
MAX_PARTS = 20
MAX_SHIFTED = 50  # times a day of a schedule with `shift`
_WORD_FIRST = re.compile(r"@?(every|at):?[ \t]+(.+)")


class _Common(TypedDict):
    time_zone: str
    gap: Gap | None
    fold: Fold | None
    start: datetime | None
    end: datetime | None
    jitter: timedelta


def as_mapping(text: str) -> dict[str, object]:
    """Return the text as a mapping with one key, `cron`, `every` or `at`; the value is not validated. Pure."""
    match = _WORD_FIRST.fullmatch(text.strip(" \t")) if len(text) <= MAX_TEXT else None
    return {match[1]: match[2]} if match else {"cron": text}


def from_text(text: str) -> Schedule:
    """Read a cron expression, `every …` or `at …`."""
    ((kind, value),) = as_mapping(text).items()
    try:
        return from_mapping({kind: value})
    except Correctable as error:
        # A correction of the value alone would not be a valid text.
        raise error if kind == "cron" else error.within(f"{kind} {error.instead}") from None


def valid_keys(mapping: Mapping[object, object]) -> dict[str, object]:
    """Return the keys that have a value. Raises ScheduleError for an unknown key."""
    values: dict[str, object] = {}
    for key, value in mapping.items():
        if not isinstance(key, str) or key not in KEYS:
            raise _unknown_key(key)
        if value is not None:
            values[key] = value
    return values


def _unknown_key(key: object) -> ScheduleError:
    if str(key).lower() == "rrule":
        return ScheduleError(
            code="unknown_field",
            field=str(key)[:40],
            detail="RRULE is not supported",
            fix="write cron expressions as `any`, and exceptions as `except`",
        )
    normalized = {name.lower(): name for name in KEYS} | {"tz": "timeZone", "zone": "timeZone"}
    similar = difflib.get_close_matches(str(key)[:40].lower().replace("_", ""), normalized, n=1)
    return ScheduleError(
        code="unknown_field",
        field=str(key)[:40],
        detail=f"`{str(key)[:40]}` is not a field of a schedule",
        fix=f"write `{normalized[similar[0]]}`"
        if similar
        else f"remove it; valid fields are {', '.join(KEYS)}",
    )


def from_mapping(mapping: dict[str, object]) -> Schedule:
    """Read a mapping of valid keys."""
    every = _either(mapping, "every", "everySec")
    kinds = [key for key in ("cron", every, "at", "any") if key in mapping]
    if len(kinds) != 1:
        raise ScheduleError(
            code="schedule_kind",
            field="schedule",
            detail=f"{' and '.join(f'`{key}`' for key in kinds) or 'none of the kinds'} set",
            fix="write exactly one of `cron`, `every`, `at` and `any`",
        )
    if "anchor" in mapping and kinds[0] != every:
        raise _not_applicable("anchor", kinds[0])
    if "dayMatch" in mapping and kinds[0] not in ("cron", "any"):
        raise _not_applicable("dayMatch", kinds[0])
    common = _common(mapping)
    if "except" in mapping or kinds[0] == "any":
        return _calendar(kinds[0], mapping, common)
    value = mapping[kinds[0]]
    match kinds[0]:
        case "cron":
            return _cron(value, mapping.get("dayMatch", "cron"), common)
        case "at":
            return _at(value, common, zoned="timeZone" in mapping)
        case _:
            return _every(every, value, mapping.get("anchor", EPOCH), common)


def _either(mapping: dict[str, object], text: str, seconds: str) -> str:
    """Return the spelling in use of a duration with two spellings; both together are an error."""
    if text in mapping and seconds in mapping:
        raise ScheduleError(
            code="duration_twice",
            field=seconds,
            detail=f"`{text}` and `{seconds}` are the same field",
            fix=f"remove `{seconds}`",
        )
    if seconds not in mapping:
        value = mapping.get(text)
        if isinstance(value, int | float) and not isinstance(value, bool):
            raise Correctable(
                code="duration_syntax",
                field=text,
                detail="a number has no unit",
                instead=f"{value}s",
                note=" for seconds, or another unit, such as `15m`",
            )
        return text
    if not isinstance(mapping[seconds], int | float) or isinstance(mapping[seconds], bool):
        raise wrong_type(seconds, mapping[seconds], "a number of seconds")
    return seconds


def _bound(key: str, mapping: dict[str, object]) -> datetime:
    """Return `start` or `end`; a date is a whole day in the time zone of the schedule."""
    day = day_or_none(mapping[key])
    if day is None or day.year not in YEARS:
        return instant(key, mapping[key])
    zone = zone_named(mapping.get("timeZone", "UTC")).name
    if key == "start":
        return first_moment(zone, day)
    return first_moment(zone, day + timedelta(days=1)) - timedelta(seconds=1)


def _common(mapping: dict[str, object]) -> _Common:
    start = _bound("start", mapping) if "start" in mapping else None
    end = _bound("end", mapping) if "end" in mapping else None
    if start is not None and end is not None and end < start:
        raise ScheduleError(
            code="bounds_reversed", field="end", detail="`end` is before `start`", fix="write a later `end`"
        )
    key = _either(mapping, "jitter", "jitterSec")
    value = mapping.get(key, timedelta(0))
    return _Common(
        time_zone=zone_named(mapping.get("timeZone", "UTC")).name,
        gap=Gap(choice("gap", mapping["gap"], tuple(Gap))) if "gap" in mapping else None,
        fold=Fold(choice("fold", mapping["fold"], tuple(Fold))) if "fold" in mapping else None,
        start=start,
        end=end,
        jitter=duration(key, value, low=timedelta(0), high=MAX_JITTER),
    )


def _cron(value: object, day_match: object, common: _Common) -> Schedule:
    if not isinstance(value, str):
        raise wrong_type("cron", value, 'a quoted expression such as `"30 2 * * *"`')
    match = DayMatch(choice("dayMatch", day_match, tuple(DayMatch)))
    return CronSchedule(expression=value, day_match=match, **common)


def _calendar(kind: str, mapping: dict[str, object], common: _Common) -> Schedule:
    """Parse a schedule with `any` or `except`; a single part without exclusions is an ordinary schedule."""
    if kind == "at":
        raise _not_applicable("except", kind)
    common_fields = {key: value for key, value in mapping.items() if key not in ("any", "except")}
    texts = any_texts(mapping["any"]) if kind == "any" else []
    parts = [_part(text, common_fields) for text in texts] or [from_mapping(common_fields)]
    unique = tuple(part for part in dict.fromkeys(parts) if isinstance(part, CronSchedule | EverySchedule))
    exclusions = parse_exclusions(mapping["except"], common["time_zone"]) if "except" in mapping else None
    if exclusions is not None and exclusions.shift is not None:
        _refuse_many_shifted(unique)
    if len(unique) == 1 and exclusions is None:
        return unique[0]
    return CalendarSchedule(parts=unique, exclusions=exclusions, **common)


def any_texts(value: object) -> list[str]:
    """Return the items of `any`."""
    texts = [value] if isinstance(value, str) else value
    if not isinstance(texts, list | tuple):
        raise wrong_type("any", value, "a list of cron expressions and intervals such as `every 15m`")
    if not texts or not all(isinstance(text, str) for text in texts):
        raise ScheduleError(
            code="invalid_type",
            field="any",
            detail="an item of `any` is not a text" if texts else "`any` is empty",
            fix='write cron expressions and intervals, such as ["0 7 * * *", "every 15m"]',
        )
    if len(texts) > MAX_PARTS:
        raise ScheduleError(
            code="too_many_schedules",
            field="any",
            detail=f"there are {len(texts)} schedules, and {MAX_PARTS} are allowed",
            fix="combine them, or create several jobs",
        )
    return list(texts)


def _part(text: str, common_fields: dict[str, object]) -> Schedule:
    """Parse an item of `any` with the keys of the whole schedule that apply to it."""
    ((kind, value),) = as_mapping(text).items()
    if kind == "at":
        raise ScheduleError(
            code="schedule_kind",
            field="any",
            detail=f"`{text[:60]}` is a single time",
            fix="create a job of its own for it; `any` takes cron expressions and `every`",
        )
    not_for_every = ("gap", "fold", "dayMatch")
    keys = {
        key: content for key, content in common_fields.items() if kind == "cron" or key not in not_for_every
    }
    try:
        return from_mapping({kind: value, **keys})
    except Correctable as error:
        raise error.within(error.instead if kind == "cron" else f"every {error.instead}", "any") from None


def _refuse_many_shifted(parts: tuple[CronSchedule | EverySchedule, ...]) -> None:
    """Refuse `shift` for schedules without fixed times of day, and for those with very many."""
    times = sum(
        len(part.plan.table.minutes) * len(part.plan.table.seconds)
        if isinstance(part, CronSchedule)
        else 1000
        for part in parts
    )
    if times > MAX_SHIFTED:
        raise ScheduleError(
            code="shift_not_applicable",
            field="except",
            detail=f"`shift` moves at most {MAX_SHIFTED} fixed times a day, and this schedule has more",
            fix="remove `shift`; the excluded times are then skipped",
        )


def _every(key: str, value: object, anchor: object, common: _Common) -> Schedule:
    _refuse_clock_change_fields(key, common)
    interval = duration(key, value, low=MIN_EVERY, high=MAX_EVERY)
    return EverySchedule(interval=interval, anchor=instant("anchor", anchor), **common)


def _at(value: object, common: _Common, *, zoned: bool) -> Schedule:
    value_time = wall_or_instant("at", value, zoned=zoned)
    if value_time.utcoffset() is not None or not zoned:
        _refuse_clock_change_fields("at", common)
        return AtSchedule(instant=instant("at", value_time), **common)
    gap = common["gap"]
    fold = common["fold"]
    resolved = resolve_wall(
        zone_named(common["time_zone"]), value_time.replace(tzinfo=None), gap=gap, fold=fold
    )
    # The local time is converted now; only the resulting time is stored.
    common["gap"], common["fold"] = None, None
    return AtSchedule(instant=resolved.astimezone(UTC), **common)


def _refuse_clock_change_fields(kind: str, common: _Common) -> None:
    if common["gap"] is Gap.SKIP:
        raise _not_applicable("gap", kind)
    if common["fold"] is Fold.BOTH:
        raise _not_applicable("fold", kind)
    common["gap"], common["fold"] = None, None


def _not_applicable(field: str, kind: str) -> ScheduleError:
    return ScheduleError(
        code="field_not_applicable",
        field=field,
        detail=f"`{field}` does not apply to this `{kind}`",
        fix=f"remove `{field}`",
    )
