"""Formats of streamed responses: server-sent events and NDJSON."""

from __future__ import annotations

from collections.abc import Iterable

from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiResponse, Json, encode

EVENTS = "text/event-stream"
NDJSON = "application/x-ndjson"


Event = tuple[str, str | None, Json]  # kind, ID and data


def accepts_ndjson(call: Call) -> bool:
    """Return whether the client has asked for NDJSON instead of server-sent events."""
    return NDJSON in call.headers.get("accept", "")


def as_events(call: Call, events: Iterable[Event], position: str, *, final: bool = False) -> ApiResponse:
    """Return the next part of a stream, which continues from `position`."""
    media_type, encode_event = (NDJSON, _as_line) if accepts_ndjson(call) else (EVENTS, _as_event)
    body = b"".join(encode_event(*event) for event in events)
    return ApiResponse(body=body, media_type=media_type, final=final, position=position)


def _as_event(kind: str, event_id: str | None, data: Json) -> bytes:
    id_line = f"id: {event_id}\n" if event_id else ""
    return f"event: {kind}\n{id_line}data: ".encode() + encode(data) + b"\n\n"


def _as_line(kind: str, event_id: str | None, data: Json) -> bytes:
    return encode({"event": kind, **data}) + b"\n"
