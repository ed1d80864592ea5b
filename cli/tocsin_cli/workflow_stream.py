"""Printing of a workflow's stream. Texts are joined, so that the tokens of a model read as its answer."""

from __future__ import annotations

import json
import re

from tocsin.client import StreamItem
from tocsin_cli.client import Client
from tocsin_cli.failures import note

_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")  # all but tab and line feed


def print_stream(client: Client, workflow: str, after: int, *, as_json: bool) -> None:
    """Print the items after an ID until the workflow has ended."""
    previous: StreamItem | None = None
    is_line_open = False
    for item in client.stream(workflow, after):
        if as_json:
            print(item.model_dump_json(by_alias=True), flush=True)
            continue
        is_text = isinstance(item.value, str)
        is_same_source = previous is not None and (previous.run_id, previous.attempt) == (
            item.run_id,
            item.attempt,
        )
        if is_line_open and not (is_text and is_same_source and item.activity):
            print()
        if not is_same_source and (item.attempt or 1) > 1:
            note(f"[{item.activity}, attempt {item.attempt}]")
        text = item.value if is_text else json.dumps(item.value, ensure_ascii=False) + "\n"
        print(_CONTROL.sub("?", text), end="", flush=True)
        previous = item
        is_line_open = not text.endswith("\n")
    if is_line_open:
        print()
