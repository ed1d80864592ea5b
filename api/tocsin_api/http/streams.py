"""Formats of streamed responses: server-sent events and NDJSON."""

from __future__ import annotations

from typing import Any

from tocsin_api.http.responses import encode

EVENTS, NDJSON = "text/event-stream", "application/x-ndjson"


def as_event(kind: str, event_id: str | None, data: dict[str, Any]) -> bytes:
    """Encode a server-sent event (HTML standard). The JSON data contains no line breaks."""
    id_line = f"id: {event_id}\n" if event_id else ""
    return f"event: {kind}\n{id_line}data: ".encode() + encode(data) + b"\n\n"


def as_line(kind: str, event_id: str | None, data: dict[str, Any]) -> bytes:
    """Encode an event as a line of NDJSON."""
    return encode({"event": kind, **data}) + b"\n"
