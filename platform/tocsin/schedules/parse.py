"""Parse a schedule from text or a mapping.

An expression with a `dialect` is translated first. `keys` then reads the schedule, and if it rejects an expression,
the dialects suggest what was meant.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.cron import MAX_TEXT
from tocsin.schedules.dialects import spelling, suggestions
from tocsin.schedules.dialects.translation import Dialect, translate
from tocsin.schedules.keys import any_texts, as_mapping, from_mapping, from_text, valid_keys
from tocsin.schedules.model import DayMatch, Schedule
from tocsin.schedules.values import choice, wrong_type
from tocsin.schedules.zones import zone_named

_COMMON_KEYS = ("timeZone", "start", "end", "jitter", "jitterSec")


def parse(text_or_mapping: object, job: str = "") -> Schedule:
    """Parse and validate a schedule. Pure. Raises ScheduleError.

    `job` is the name of its job, from which the `H` of `dialect: jenkins` becomes a number.
    """
    if isinstance(text_or_mapping, str):
        with _suggestions(as_mapping(text_or_mapping)):
            return from_text(text_or_mapping)
    if isinstance(text_or_mapping, Mapping):
        mapping = valid_keys(text_or_mapping)
        if "dialect" in mapping:
            return _translated(mapping, job)
        try:
            with _suggestions(mapping):
                return from_mapping(mapping)
        except Correctable as error:
            # The correction may replace the whole schedule: then it keeps the other keys.
            common_keys = {key: value for key, value in mapping.items() if key in _COMMON_KEYS}
            raise error.within(spelling.beside(error.instead, common_keys)) from None
    if type(text_or_mapping) in (int, float) and (replacement := spelling.every(f"{text_or_mapping}s")):
        raise Correctable(
            code="invalid_type",
            field="schedule",
            detail="a number has no unit",
            instead=replacement.text,
            note=" for seconds, or another unit, such as `every: 15m`",
        )
    raise wrong_type(
        "schedule", text_or_mapping, "a cron expression, or a mapping with `cron`, `every` or `at`"
    )


def _translated(mapping: dict[str, object], job: str) -> Schedule:
    """Parse the expression of another scheduler."""
    texts = any_texts(mapping["any"]) if "any" in mapping and "cron" not in mapping else [mapping.get("cron")]
    if not all(isinstance(text, str) and len(text) <= MAX_TEXT for text in texts):
        raise ScheduleError(
            code="field_not_applicable",
            field="dialect",
            detail=f"`dialect` needs expressions of up to {MAX_TEXT} characters in `cron` or `any`",
            fix="write them there, or remove `dialect`",
        )
    dialect = Dialect(choice("dialect", mapping["dialect"], tuple(Dialect)))
    zone = zone_named(mapping.get("timeZone", "UTC")).name
    kind = "cron" if "cron" in mapping else "any"
    common_fields = {key: value for key, value in mapping.items() if key not in (kind, "dialect")}
    keys = translate(dialect, [str(text) for text in texts], zone=zone, job=job)
    if twice := next((key for key in keys if key in common_fields and key != "timeZone"), None):
        raise ScheduleError(
            code="field_not_applicable",
            field=twice,
            detail=f"`{str(texts[0])[:60]}` sets `{twice}` as well",
            fix=f"remove `{twice}`, or the year from the expression",
        )
    try:
        return parse(common_fields | keys)
    except Correctable as error:
        if error.field in _COMMON_KEYS:
            raise
        fix = f"remove `dialect` and {error.fix}"  # the correction has the syntax of tocsin
        raise ScheduleError(code=error.code, field=error.field, detail=error.detail, fix=fix) from None


@contextmanager
def _suggestions(mapping: Mapping[str, object]) -> Iterator[None]:
    """Replace the error of a cron expression by one that knows the syntax of other schedulers."""
    try:
        yield
    except ScheduleError as error:
        if not error.code.startswith("cron_"):
            raise
        texts = any_texts(mapping["any"]) if "any" in mapping else [str(mapping["cron"])]
        try:
            for text in texts:
                if "any" not in mapping or "cron" in as_mapping(text):
                    suggestions.check(text, mapping.get("dayMatch") == DayMatch.ALL)
        except Correctable as better:
            raise better.within(better.instead, "any" if "any" in mapping else "") from None
        raise
