"""Arguments and results of workflows as text for pages, and arguments from forms."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from tocsin.workflows.codec import SEALED
from tocsin_api.console.api_client import RefusedError

MAX_CHARS = 10_000
ENCRYPTED = "(encrypted)"


def value_text(value: Any, indent: int | None = 2) -> str:
    """Return a value as JSON, shortened to MAX_CHARS."""
    if isinstance(value, dict) and value.keys() == {SEALED}:
        return ENCRYPTED
    return _shortened(json.dumps(value, ensure_ascii=False, indent=indent))


def result_text(output: Mapping[str, Any] | None) -> str | None:
    """Return the output of a workflow's run as indented JSON; None without one."""
    if not output or "text" not in output:
        return None
    try:
        return value_text(json.loads(output["text"]))
    except ValueError:  # it was truncated
        return _shortened(output["text"])


def arguments_text(call: Mapping[str, Any], indent: int | None = None) -> str:
    """Return the `args` and `kwargs` of a call as in Python: `"tea", count=2`."""
    texts = [value_text(value, indent) for value in call.get("args") or ()]
    texts += [f"{name}={value_text(value, indent)}" for name, value in (call.get("kwargs") or {}).items()]
    return _shortened((",\n" if indent else ", ").join(texts))


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_CHARS else f"{text[:MAX_CHARS]}… (shortened)"


def parse_arguments(text: str) -> list[Any]:
    """Parse JSON values that are separated by commas. Raises RefusedError."""
    return list(_parse(f"[{text}]", 'Write JSON values separated by commas, such as "yes", 3'))


def parse_named_arguments(text: str) -> Any:
    """Parse a JSON object, which may be left out. Raises RefusedError."""
    return _parse(text.strip() or "{}", 'Write a JSON object, such as {"count": 2}')


def _parse(text: str, fix: str) -> Any:
    try:
        value = json.loads(text)
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()  # rejects NaN and lone surrogates
    except (ValueError, RecursionError) as error:
        detail = error.msg if isinstance(error, json.JSONDecodeError) else "A value cannot be sent as JSON"
        problem = {"title": "Invalid JSON in the arguments.", "detail": f"{detail}.", "fix": fix}
        raise RefusedError(422, problem) from None
    return value
