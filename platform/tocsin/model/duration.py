"""Durations: one field with two spellings.

A document may contain `timeoutSec: 1200` or `timeout: 20m`; both together are an error. Responses use `…Sec`.
"""

from __future__ import annotations

from datetime import timedelta
from functools import cache
from typing import Annotated, Any

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, model_validator
from pydantic.alias_generators import to_camel
from pydantic_core import PydanticCustomError

from tocsin.errors import ScheduleError
from tocsin.schedules import values

_MAX_DURATION = timedelta(days=36_500)
UNITS = (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))


def _plain(seconds: float) -> float | int:
    return int(seconds) if float(seconds).is_integer() else seconds


def _a_number(value: Any) -> Any:
    if isinstance(value, PydanticCustomError):
        raise value  # error from `_short_durations`, reported together with all others
    if isinstance(value, str | bool):
        raise PydanticCustomError(
            "float_type",
            "{kind} is not allowed here",
            {
                "kind": values.kind_of(value),
                "fix": "write a number without quotes, or use the name without Sec for a text such as 90s",
            },
        )
    return value


Seconds = Annotated[
    float,
    Field(strict=False, allow_inf_nan=False),
    BeforeValidator(_a_number),
    PlainSerializer(_plain, return_type=float | int),
]
# Strict in documents: `yes`, `"3"`, and 1 for true are probably mistakes. (Query parameters are text and stay lax.)
Flag = Annotated[bool, Field(strict=True)]
Whole = Annotated[int, Field(strict=True)]


class Document(BaseModel):
    """Base class of documents: camelCase in JSON, snake_case in Python, unknown fields refused."""

    model_config = ConfigDict(
        alias_generator=to_camel,
        extra="forbid",
        frozen=True,
        validate_by_name=True,
        validate_by_alias=True,
        serialize_by_alias=True,
        field_title_generator=lambda name, _info: name.replace("_", " "),
    )

    @model_validator(mode="before")
    @classmethod
    def _short_durations(cls, value: Any) -> Any:
        """Convert `timeout: 20m` to `timeoutSec: 1200` for every field that ends in `_sec`."""
        if not isinstance(value, dict):
            return value
        for name, alias, short in _duration_fields(cls):
            if short not in value:
                continue
            value = dict(value)
            text = value.pop(short)
            if alias in value or name in value:
                value[alias] = PydanticCustomError(
                    "duration_twice",
                    "{short} and {alias} are both set",
                    {"short": short, "alias": alias, "fix": f"keep one of {short} and {alias}"},
                )
                continue
            try:
                value[alias] = _seconds(short, text)
            except PydanticCustomError as error:
                value[alias] = error
        return value


@cache
def _duration_fields(model: type[Document]) -> list[tuple[str, str, str]]:
    """Return the name, the alias and the short name of each duration."""
    names = [name for name in model.model_fields if name.endswith("_sec")]
    return [(name, to_camel(name), to_camel(name.removesuffix("_sec"))) for name in names]


def _seconds(name: str, raw: object) -> float | int | None:
    if raw is None:
        return None
    try:
        if not isinstance(raw, str):
            number = isinstance(raw, int | float) and not isinstance(raw, bool)
            example = f"`{raw}s`" if number else "30s"
            raise values.wrong_type(name, raw, f"{name} with a unit, such as {example}, 5m or 1h30m")
        span = values.duration(name, raw.strip(), low=timedelta(0), high=_MAX_DURATION)
    except ScheduleError as error:
        raise PydanticCustomError(
            error.code,
            "{detail}",
            {"detail": error.detail, "fix": error.fix},
        ) from None
    return values.seconds_number(span)


def span(seconds: float) -> str:
    """Format a duration in at most two units: `4m12s`, `3h`, `1.2s`, `80ms`."""
    if seconds < 1:
        return f"{round(seconds * 1000)}ms"
    if seconds < 10:
        return f"{seconds:.1f}".removesuffix(".0") + "s"
    whole = round(seconds)
    for (unit, size), (below, small) in zip(UNITS, (*UNITS[1:], ("", 1)), strict=True):
        if whole >= size:
            remainder = whole % size // small if below else 0
            return f"{whole // size}{unit}" + (f"{remainder}{below}" if remainder else "")
    return "0s"
