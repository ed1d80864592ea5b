"""Parsing and validation of query parameters.

Values are text, and the usual spellings of programs are accepted: `paused=True`, `paused=1`, `limit=5.0`. Repeated
parameters are rejected. Fixes can be copied into a URL as they are: they contain no `+`, which a URL decodes to a
space.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace
from datetime import datetime
from functools import cache, lru_cache
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    AwareDatetime,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
)
from pydantic.alias_generators import to_camel
from pydantic_core import PydanticCustomError

from tocsin import json_body
from tocsin.clock import now
from tocsin.errors import InvalidError, Problem, ScheduleError
from tocsin.model.problems import parse
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.local import YEARS
from tocsin.schedules.typed_times import TypedTime, bounds_of, parse_time
from tocsin.schedules.values import day_or_none, instant, instant_text, kind_of

MAX_WAIT = 30.0
# Empty values of these count as missing. An empty `label` or `to` could widen what a script changes.
_MAY_BE_EMPTY = frozenset({"status", "origin", "cursor"})


_PLUS_LOST = re.compile(r"(.+:[0-9]{2}(?:\.[0-9]+)?) ([0-9]{2}:[0-9]{2})")


class Query(BaseModel):
    """Base class of query models: camelCase names, unknown parameters are rejected."""

    model_config = ConfigDict(
        alias_generator=to_camel,
        extra="forbid",
        frozen=True,
        field_title_generator=lambda name, _info: name.replace("_", " "),
    )


def _matching(pattern: str, detail: str, fix: str) -> BeforeValidator:
    """Return a validator for text of this form; pydantic alone would accept more."""

    def check(value: Any) -> Any:
        if isinstance(value, str) and not re.fullmatch(pattern, value):
            raise PydanticCustomError(
                "parameter_syntax",
                "{value} is {detail}",
                {"value": f"`{value[:80]}`", "detail": detail, "fix": fix},
            )
        return value

    return BeforeValidator(check)


Flag = Annotated[
    bool,
    _matching("(?i:true|false|1|0|yes|no|y|n|on|off|t|f)", "not a valid boolean", "write true or false"),
]
MAX_INTEGER = 2**31 - 1  # of the database's integer columns
Digits = _matching(r"[0-9]+(\.0+)?", "not a whole number", "write a whole number such as 50")
Seconds = Annotated[
    float,
    _matching(
        r"[0-9]{1,9}(\.[0-9]{1,9})?", "not a number of seconds", "write a number of seconds such as 20"
    ),
]


def _typed_time(value: Any) -> TypedTime:
    if not isinstance(value, str):
        raise _invalid_instant(
            f"{kind_of(value)} is not a valid date or time", "write a text such as 2027-03-25"
        )
    try:
        return parse_time(value)
    except ScheduleError as error:
        raise _invalid_instant(error.detail, error.fix) from None


def _instant(value: Any, info: ValidationInfo) -> Any:
    """Accept an instant, or a whole day in UTC: its end for `to`, otherwise its beginning."""
    if not isinstance(value, str):
        return value
    plus_lost = _PLUS_LOST.fullmatch(value)
    try:
        if day := day_or_none(value) or (value in ("yesterday", "today", "tomorrow") and value):
            first, last = bounds_of(day, "UTC", now())
            return last if info.field_name == "to" else first
        time = instant("instant", f"{plus_lost[1]}+{plus_lost[2]}" if plus_lost else value)
    except ScheduleError as error:
        if value == "now":  # a cursor is only valid with the same filters
            detail = "`now` would differ from page to page"
            raise _invalid_instant(detail, f"write {instant_text(now().replace(microsecond=0))}") from None
        fix = f"write {error.instead}" if isinstance(error, Correctable) else error.fix.replace("`", "")
        raise _invalid_instant(error.detail, fix) from None
    if plus_lost:
        raise _invalid_instant("a + in a URL is decoded to a space", f"write {instant_text(time)}")
    return time


def _invalid_instant(detail: str, fix: str) -> PydanticCustomError:
    return PydanticCustomError("instant_syntax", "{detail}", {"detail": detail, "fix": fix})


def _within_calendar(time: datetime) -> datetime:
    if time.year not in YEARS:
        fix = f"choose a time in the years {YEARS[0]} to {YEARS[-1]}"
        raise _invalid_instant(f"the year {time.year} is out of range", fix)
    return time


def _time(value: Any, info: ValidationInfo) -> Any:
    return _instant(value, info) if _PLUS_LOST.fullmatch(value) else _typed_time(value)


QueryInstant = Annotated[AwareDatetime, BeforeValidator(_instant)]
# For handlers that compute with the time, which would overflow in the first and the last year.
BoundedInstant = Annotated[QueryInstant, AfterValidator(_within_calendar)]
# Without an offset, these are in the time zone of the job; see `tocsin.schedules.typed_times`.
QueryTime = Annotated[TypedTime, BeforeValidator(_time)]
BodyTime = Annotated[TypedTime, BeforeValidator(_typed_time)]


def _comma_list(value: Any) -> Any:
    """Split a comma-separated list, which may be spread over repeated parameters. Duplicates are rejected."""
    parameters = [value] if isinstance(value, str) else value
    items = [item for parameter in parameters for item in str(parameter).split(",")]
    if duplicate := next((item for item, count in Counter(items).items() if count > 1), None):
        raise PydanticCustomError(
            "given_again",
            "{word} is given more than once",
            {"word": f"`{duplicate[:80]}`", "fix": "give each value only once"},
        )
    return items


CommaList = BeforeValidator(_comma_list)
Kinds = Annotated[list[Literal[JOB_KINDS]], CommaList]  # type: ignore[valid-type]


class NoQuery(Query):
    """Empty query."""


class WaitQuery(Query):
    """Long polling of a run."""

    wait_sec: Seconds = Field(
        0, ge=0, le=MAX_WAIT, description="Maximum number of seconds to wait for the end of the run."
    )


class WriteQuery(Query):
    """Dry run of a write."""

    dry_run: Flag = Field(
        False,
        description="Validate the request and return the result with status 200, without writing anything.",
    )


@cache
def _list_names(model: Any) -> set[str]:
    return {
        field.alias or name for name, field in model.model_fields.items() if "list" in str(field.annotation)
    }


def parse_query(model: Any, items: tuple[tuple[str, str], ...]) -> Any:
    """Parse query parameters into a model. Raises InvalidError with pointers such as `?limit`."""
    return (_parse_frequent if model in (NoQuery, WaitQuery, WriteQuery) else _parse)(model, items)


def _parse(model: Any, items: tuple[tuple[str, str], ...]) -> Any:
    items = tuple((name, value) for name, value in items if value or name not in _MAY_BE_EMPTY)
    lists = _list_names(model)
    raw: dict[str, Any] = {}
    counts = Counter(name for name, _ in items if name not in lists)
    repeated = [_problem(name, *_REPEATED) for name, count in counts.items() if count > 1]
    if repeated:
        raise InvalidError(repeated)
    for name, value in items:
        json_body.check_text(value)
        if name in lists:
            raw.setdefault(name, []).append(value)
        else:
            raw[name] = value
    try:
        return parse(model, raw)
    except InvalidError as error:
        raise InvalidError(
            [replace(p, pointer="?" + p.pointer.removeprefix("#/").partition("/")[0]) for p in error.problems]
        ) from None


_parse_frequent = lru_cache(64)(_parse)
_REPEATED = ("given_again", "the parameter {} is given more than once", "give {} only once")


def _problem(name: str, code: str, detail: str, fix: str) -> Problem:
    shown = name[:80] if name.isprintable() else ascii(name[:80])
    return Problem(pointer=f"?{shown}", code=code, detail=detail.format(shown), fix=fix.format(shown))
