"""Arrays as arguments of the statements that nodes and workers execute for each batch.

psycopg adapts a list item by item in Python, which takes many times as long as writing the array's literal here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any
from uuid import UUID

import msgspec

from tocsin.ids import RunKey


def array(items: Sequence[int | UUID | datetime | StrEnum | None]) -> str:
    """Return the literal of an array. For these types it differs from JSON only in its brackets."""
    return f"{{{msgspec.json.encode(items)[1:-1].decode()}}}"


def columns(rows: Iterable[Sequence[Any]]) -> list[str]:
    """Return an `array` for each column of these rows. Their texts must be fixed words, such as a status."""
    return [array(column) for column in zip(*rows, strict=True)]


def text_array(texts: Iterable[str | None]) -> str:
    """Return the literal of a `text[]`."""
    items = [
        "NULL" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
        for text in texts
    ]
    return f"{{{','.join(items)}}}"


def bytes_array(contents: Iterable[bytes | None]) -> str:
    """Return the literal of a `bytea[]`."""
    return text_array([None if content is None else f"\\x{content.hex()}" for content in contents])


def key_arguments(keys: Sequence[RunKey]) -> dict[str, Any]:
    """Return the arguments that identify runs."""
    return {
        "partitions": array([key.partition for key in keys]),
        "jobs": array([key.job_id for key in keys]),
        "scheduled_times": array([key.scheduled_at for key in keys]),
    }


def run_arguments(key: RunKey) -> dict[str, Any]:
    """Return the arguments that identify one run."""
    return {"partition": key.partition, "job": key.job_id, "at": key.scheduled_at}


def json_text(value: Any) -> str:
    """Return the value as JSON, with times and UUIDs as texts. PostgreSQL refuses it if it has NUL or surrogates."""
    try:
        return msgspec.json.encode(value).decode()
    except TypeError, UnicodeEncodeError:  # a subclass of str, such as Django's safe strings, or surrogates
        return json.dumps(value, default=msgspec.to_builtins)


def to_text(value: Any) -> str:
    """Return `json_text` with a replacement character for each NUL."""
    text = json_text(value)
    return re.sub(r"(?<!\\)((?:\\\\)*)\\u0000", r"\1\\ufffd", text) if "\\u0000" in text else text
