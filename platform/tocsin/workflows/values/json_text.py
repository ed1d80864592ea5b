"""JSON text of plain values: what the standard library reads and writes, several times faster."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from tocsin.workflows.values.contents import Contents

LARGE_BYTES = 256 * 1024  # a larger value shares no statement with others, and no list or overview loads it
SPACED_BYTES = 64 * 1024


def exact_text(value: Any, contents: Contents | None = None) -> bytes | None:
    """Return compact JSON; None for a value with NaN, a surrogate or a subclass of `str`."""
    try:
        text = msgspec.json.encode(value)
    except TypeError, ValueError:
        return None
    # msgspec writes null for NaN.
    return None if b"null" in text and (contents or Contents(value)).may_lose_parts else text


def encode_json(value: Any) -> bytes:
    """Return JSON from which `decode_json` restores the value, even the NaN of an HTTP response."""
    return exact_text(value) or json.dumps(value).encode()


def output_json(value: Any, text: bytes | None = None) -> bytes:
    """Return a result as the output of its run, with the spaces of `json.dumps` up to SPACED_BYTES."""
    text = text or encode_json(value)
    return text if len(text) > SPACED_BYTES else json.dumps(value).encode()


def decode_json(text: str | bytes) -> Any:
    """Return what `json.loads` does."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:  # a lone surrogate, or a number beyond the range of a float
        return json.loads(text)
