"""Inspection of the output of EXPLAIN."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

TYPES = {"now": "::timestamptz", "age": "::interval"}  # parameters that Postgres cannot type by itself


def nodes(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield plan
    for each in plan.get("Plans", ()):
        yield from nodes(each)


def generic(statement: str) -> str:
    """Return the statement with numbered parameters, as PREPARE takes it."""
    names: list[str] = []

    def number(match: re.Match[str]) -> str:
        name = match[1] or f"positional {len(names)}"
        if name not in names:
            names.append(name)
        return f"${names.index(name) + 1}{TYPES.get(name, '')}"

    return re.sub(r"%(?:\((\w+)\))?s", number, statement)


def compared_in_vain(plan: dict[str, Any]) -> int:
    """Count the pairs of rows that a join compared and discarded."""
    return sum(n.get("Rows Removed by Join Filter", 0) * n["Actual Loops"] for n in nodes(plan))
