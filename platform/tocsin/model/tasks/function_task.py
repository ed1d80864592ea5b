"""Task kind `function`: a plain Python function with `@job`; see docs/guides/functions.md."""

from __future__ import annotations

from typing import Any

from pydantic import Field, JsonValue, field_validator

from tocsin.model.duration import Document, Seconds
from tocsin.model.secret_reference import check_references


class FunctionTask(Document):
    """Function, by name, with its arguments. Each attempt is a process of its own."""

    name: str = Field(
        description="`module.function` with `@job`, from a module in TOCSIN_FUNCTIONS of the workers.",
        examples=["shop.jobs.report"],
        min_length=1,
        max_length=255,
    )
    args: tuple[JsonValue, ...] = Field(
        (), max_length=1000, description="Positional arguments; their texts may contain ${secret:NAME}."
    )
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments; they may contain the same."
    )
    stop_grace_sec: Seconds = Field(10.0, ge=0, le=300, description="Time between SIGTERM and SIGKILL.")

    @field_validator("args", "kwargs")
    @classmethod
    def _check_references(cls, value: Any) -> Any:
        check_references(value)
        return value
