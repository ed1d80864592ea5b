"""Spans as tocsin records them, before OpenTelemetry exports them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

SPAN_ID_RANGE = 1 << 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """Timed operation. It must not contain secrets or payloads: `error` has a fixed set of values."""

    name: str
    trace: int
    id: int
    parent: int | None
    begin: datetime
    end: datetime
    kind: Literal["internal", "server", "client", "producer", "consumer"] = "internal"
    error: str | None = None
    attributes: Mapping[str, str | int | float] = field(default_factory=dict)
    follows: int | None = None  # trace of the previous attempt


def fired_span(trace: int) -> int:
    """Return the ID of the node's firing span, the first of a trace."""
    return trace % SPAN_ID_RANGE
