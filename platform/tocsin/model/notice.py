"""Notifications: the field `notify` of a job, and its events. Pure.

A channel is a job without a schedule whose task is a `notice`. Its runs deliver messages, so it can be paused, has
retries, limits and a history, and belongs to a team like any other job.
"""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field, field_validator, model_validator

from tocsin.model.duration import Document

Event = Literal["failure", "recovery", "breach", "missed", "pause", "output"]
EVENTS: tuple[Event, ...] = ("failure", "recovery", "breach", "missed")  # default


class Notify(Document):
    """Channels that receive messages about a job, and the events that cause them."""

    to: tuple[str, ...] = Field(
        min_length=1, max_length=10, description="Names of channels in the same team."
    )
    on: tuple[Event, ...] = Field(
        EVENTS,
        max_length=6,
        description="`failure`: a run failed permanently, or was skipped for an upstream job; `recovery`: the end of "
        "a problem; `breach`: a missed service level; `missed`: runs were dropped, or have no worker; `pause`: the "
        "job was paused; `output`: a command or container has succeeded and printed something.",
    )

    @model_validator(mode="before")
    @classmethod
    def _yaml_11(cls, value: Any) -> Any:
        """Accept the key `on` from programs that read YAML 1.1, in which it means true."""
        if not isinstance(value, dict) or "on" in value:
            return value
        return {"on" if key is True or key == "true" else key: item for key, item in value.items()}

    @field_validator("to", "on", mode="before")
    @classmethod
    def _as_list(cls, value: Any) -> Any:
        return [value] if isinstance(value, str) else value

    @field_validator("to")
    @classmethod
    def _without_duplicates(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys(names))
