"""Polling: how a target that responded with 202 is asked whether its work is done."""

from __future__ import annotations

import json
from typing import Any

from pydantic import Field, JsonValue, ValidationInfo, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.model.duration import Document, Seconds
from tocsin.model.secret_reference import check_references
from tocsin.model.target_url import MAX_URL_LENGTH, url_fault
from tocsin.model.template import check_template

POLL_SECONDS = 30  # timeout of one poll
LAST_POLL_SECONDS = 10  # minimum time for a poll, also after the attempt's timeout
_MISSING = object()
_LATER = frozenset({408, 425, 429})  # temporary errors: the state of the work is unknown


class MissingBodyError(Exception):
    """Error: a condition needs the body of a response, which could not be read completely."""


def resolve(document: Any, pointer: str) -> Any:
    """Return the value at a JSON pointer (RFC 6901) in a document; `_MISSING` when there is none."""
    for part in pointer.split("/")[1:]:
        name = part.replace("~1", "/").replace("~0", "~")
        if isinstance(document, dict) and name in document:
            document = document[name]
        elif isinstance(document, list) and name.isdecimal() and int(name) < len(document):
            document = document[int(name)]
        else:
            return _MISSING
    return document


class PollCondition(Document):
    """Condition on the status of a response, or on a value in its JSON."""

    status: tuple[str, ...] = Field((), max_length=50, description="Status is one of these: `200`, `4xx`.")
    pointer: str | None = Field(None, max_length=500, description="JSON pointer to a value: `/state`.")
    equals: tuple[JsonValue, ...] = Field(
        (), max_length=50, description="Value at the pointer is one of these."
    )

    @field_validator("status", "equals", mode="before")
    @classmethod
    def _listed(cls, value: Any, info: ValidationInfo) -> Any:
        items = value if isinstance(value, (list, tuple)) else (value,)
        return tuple(str(item).lower() for item in items) if info.field_name == "status" else items

    @model_validator(mode="after")
    def _one_way(self) -> PollCondition:
        by_value = self.pointer is not None and bool(self.equals)
        if bool(self.status) == by_value or (self.pointer is None) != (not self.equals):
            raise PydanticCustomError(
                "poll_condition",
                "this is not a valid condition",
                {"fix": "write {status: [200]}, or {pointer: /state, equals: [done]}"},
            )
        if self.pointer is not None and not self.pointer.startswith("/"):
            raise PydanticCustomError(
                "poll_pointer",
                "a JSON pointer must begin with /",
                {"at": "pointer", "fix": f"write /{self.pointer}"},
            )
        return self

    def holds(self, status: int, body: bytes | None) -> bool:
        """Return whether a response fulfils the condition. Raises MissingBodyError."""
        if self.status:
            return str(status) in self.status or f"{status // 100}xx" in self.status
        if body is None:
            raise MissingBodyError
        try:
            value = resolve(json.loads(body), self.pointer or "")
        except ValueError:
            return False
        return any(value == expected and type(value) is type(expected) for expected in self.equals)


class Polling(Document):
    """Polled URL, interval, and meaning of the responses. Without success or failure, polling continues."""

    url: str | None = Field(
        None,
        max_length=MAX_URL_LENGTH,
        description="URL to poll with GET. Default: the `Location` of the 202. May contain template "
        "variables such as {{ runId }}, and ${secret:NAME}.",
    )
    interval_sec: Seconds = Field(10.0, ge=1, le=86_400, description="Polling interval.")
    success: PollCondition = Field(
        PollCondition(status=("200", "201", "204", "303")), description="Condition for success."
    )
    failure: PollCondition = Field(
        PollCondition(status=("4xx",)), description="Condition for failure; checked first."
    )

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str | None) -> str | None:
        if url is not None:
            check_template(url)
            check_references(url)
            fault = url_fault(url.replace("{{ ", "{{").replace(" }}", "}}"))
            if fault is not None:
                kind: Any = fault.code  # pydantic wants a literal
                raise PydanticCustomError(kind, "{detail}", {"detail": fault.detail, "fix": fault.fix})
        return url

    def verdict(self, status: int, body: bytes | None) -> bool | None:
        """Return True when the work is done, False when it has failed, None while it continues. See `holds`."""
        if status in _LATER or status >= 500:
            return None
        if self.failure.holds(status, body):
            return False
        return True if self.success.holds(status, body) else None
