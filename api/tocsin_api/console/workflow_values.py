"""Arguments, results and streams of workflows as text for pages, and arguments from forms."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any

from tocsin.json_losses import losses_in
from tocsin.workflows.codec import SEALED
from tocsin.workflows.values.data import display_json
from tocsin.workflows.values.exact_json import OMITTED
from tocsin_api.console.api_client import RefusedError

MAX_CHARS = 10_000
MAX_PASSAGES = 30
MAX_PASSAGE_CHARS = 4000
ENCRYPTED = "(encrypted)"
LARGE = "(too large for this page)"


def value_text(value: Any, indent: int | None = 2) -> str:
    """Return a value as JSON, shortened to MAX_CHARS."""
    return _shortened(whole_text(value, indent))


def whole_text(value: Any, indent: int | None = 2) -> str:
    """Return a value as JSON."""
    if value == {OMITTED: True}:
        return LARGE
    return ENCRYPTED if isinstance(value, dict) and value.keys() == {SEALED} else display_json(value, indent)


def result_text(output: Mapping[str, Any] | None) -> str | None:
    """Return the output of a workflow's run as indented JSON; None without one."""
    if not output or "text" not in output:
        return None
    try:
        return value_text(json.loads(output["text"]))
    except ValueError:  # it was truncated
        return ENCRYPTED if output["text"].startswith(f'{{"{SEALED}"') else _shortened(output["text"])


def arguments_text(call: Mapping[str, Any], indent: int | None = None) -> str:
    """Return the arguments of a call, shortened to MAX_CHARS."""
    return _shortened(whole_arguments(call, indent))


def whole_arguments(call: Mapping[str, Any], indent: int | None = 2) -> str:
    """Return the `args` and `kwargs` of a call as in Python: `"tea", count=2`."""
    if call.get("recordArgs") is False:
        return "arguments not recorded"
    texts = [whole_text(value, indent) for value in call.get("args") or ()]
    texts += [f"{name}={whole_text(value, indent)}" for name, value in (call.get("kwargs") or {}).items()]
    return (",\n" if indent else ", ").join(texts)


def passages(items: Sequence[Mapping[str, Any]]) -> list[tuple[Mapping[str, Any], str]]:
    """Return the last items of a stream as texts, each with its first item. The texts of an attempt are joined."""

    def passage_of(item: Mapping[str, Any]) -> Any:
        is_token = item["activity"] and isinstance(item["value"], str)
        return (item["runId"], item["attempt"]) if is_token else item["id"]

    groups = [list(group) for _, group in groupby(items, passage_of)][-MAX_PASSAGES:]
    return [(group[0], _last_part("".join(_item_text(item["value"]) for item in group))) for group in groups]


def _item_text(value: Any) -> str:
    return value if isinstance(value, str) else value_text(value, None)


def _last_part(text: str) -> str:
    return text if len(text) <= MAX_PASSAGE_CHARS else f"…{text[-MAX_PASSAGE_CHARS:]}"


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_CHARS else f"{text[:MAX_CHARS]}… (shortened)"


def parse_arguments(text: str) -> list[Any]:
    """Parse JSON values that are separated by commas. Raises RefusedError."""
    return list(_parse(f"[{text}]", 'Write JSON values separated by commas, such as "yes", 3'))


def parse_named_arguments(text: str, field: str = "arguments") -> Any:
    """Parse a JSON object, which may be left out. Raises RefusedError."""
    return _parse(text.strip() or "{}", 'Write a JSON object, such as {"currency": "EUR"}', field)


def _parse(text: str, fix: str, field: str = "arguments") -> Any:
    try:
        value = json.loads(text)
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()  # rejects NaN and lone surrogates
        losses = losses_in(text)
    except (ValueError, RecursionError) as error:
        detail = error.msg if isinstance(error, json.JSONDecodeError) else "A value cannot be sent as JSON"
        problem = {"title": f"Invalid JSON in the {field}.", "detail": f"{detail}.", "fix": fix}
        raise RefusedError(422, problem) from None
    if losses:
        detail = f"In the {field}, {losses[0].detail}."
        problem = {"title": "A value would be changed.", "detail": detail, "fix": losses[0].fix.capitalize()}
        raise RefusedError(422, problem)
    return value
