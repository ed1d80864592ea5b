"""IDs of workflows: any short text that cannot be mistaken for the ID of a child or a run."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field
from pydantic_core import PydanticCustomError

from tocsin.ids import parse_run_id

MAX_ID_LENGTH = 255


def fix_for(text: str) -> str | None:
    """Return how to make a text a valid workflow ID; None if it is one."""
    if not 0 < len(text) <= MAX_ID_LENGTH:
        return f"use 1 to {MAX_ID_LENGTH} characters"
    if "/" in text:
        return "replace the slash, which separates a parent from its child, for example by a colon"
    if not text.isprintable() or text != text.strip():
        return "remove control characters, and spaces at the ends"
    if not text.strip("."):
        return "add a character that is not a dot"
    if parse_run_id(text.rpartition("@")[2]):
        return "put a prefix directly before the ID of the run, such as `for-run_…`"
    return None


def _check(text: str) -> str:
    if fix := fix_for(text):
        raise PydanticCustomError("string_pattern_mismatch", "it is not a valid workflow ID", {"fix": fix})
    return text


WorkflowId = Annotated[
    str, AfterValidator(_check), Field(json_schema_extra={"minLength": 1, "maxLength": MAX_ID_LENGTH})
]
