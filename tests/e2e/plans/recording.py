"""Plans that auto_explain has logged, and the statements of the source that they belong to."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from traceback import walk_stack
from typing import Any, NamedTuple

from sqlalchemy import Engine, event

from tests.support.paths import ROOT
from tests.support.query_plans import nodes
from tocsin.store.schema.tables import metadata

SETTINGS = {
    "session_preload_libraries": "auto_explain",
    "auto_explain.log_analyze": True,
    "auto_explain.log_timing": False,
    "auto_explain.log_nested_statements": True,
    "auto_explain.log_format": "json",
}
_TABLE = re.compile(rf"\b(?:FROM|JOIN|UPDATE) ({'|'.join(metadata.tables)}|live_runs)\b")
_PARAMETER = re.compile(r"%(\(\w+\))?s|(?<![:\w]):\w+|\$\d+|ON_DAYS\([^)]*\)|\{\w*\}")
_MIN_MATCH = 0.9  # part of a statement that a query must contain; the source replaces some of its words


class Execution(NamedTuple):
    """Rows that the busiest step of a plan has read, and rows that the statement has received, returned or changed."""

    query: str
    read: int
    useful: int
    step: str


@contextmanager
def named_callers() -> Iterator[None]:
    """End each statement that SQLAlchemy builds with a comment that names the function that executes it."""

    def add_caller(_conn, _cursor, statement, arguments, *_):
        callers = ((frame.f_globals["__name__"], frame.f_code.co_qualname) for frame, _ in walk_stack(None))
        module, function = next(caller for caller in callers if caller[0].startswith(("tocsin", "beatshard")))
        return (
            f"{statement} /* {module.removeprefix('tocsin.store.')}.{function.partition('.<')[0]} */",
            arguments,
        )

    event.listen(Engine, "before_cursor_execute", add_caller, retval=True)
    try:
        yield
    finally:
        event.remove(Engine, "before_cursor_execute", add_caller)


def executions(log: str) -> Iterator[Execution]:
    """Yield each execution in the server's log."""
    for text in re.findall(r"plan:\n(\t\{\n.*?\n\t\})\n", log, re.DOTALL):
        entry = json.loads(text)
        steps = list(nodes(entry["Plan"]))
        useful = [entry["Plan"], *(step for step in steps if _is_input(step))]
        for step in steps:
            if step["Node Type"] == "ModifyTable":
                useful += [child for child in step["Plans"] if child["Parent Relationship"] == "Outer"]
        busiest = max(steps, key=_read)
        name = f"{busiest['Node Type']} {busiest.get('Index Name') or busiest.get('Relation Name', '')}"
        yield Execution(
            entry["Query Text"], _read(busiest), max(step["Actual Rows"] for step in useful), name
        )


def _is_input(step: dict[str, Any]) -> bool:
    return step["Node Type"] in ("Function Scan", "Values Scan")


def _read(step: dict[str, Any]) -> int:
    removed = sum(count for name, count in step.items() if name.startswith("Rows Removed"))
    return round((removed + step["Actual Rows"] * ("Relation Name" in step)) * step["Actual Loops"])


def _phrases(text: str) -> frozenset[tuple[str, ...]]:
    """Return each sequence of three words that no parameter interrupts."""
    parts = (re.findall(r"\w+", part) for part in _PARAMETER.sub("\0", text).split("\0"))
    return frozenset(phrase for words in parts for phrase in zip(words, words[1:], words[2:], strict=False))


@cache
def statements() -> dict[str, str]:
    """Return the constants of the source that read a table, by name."""
    texts = {}
    for root in ("platform", "beatshard", "api"):
        for path in sorted((ROOT / root).rglob("*.py")):
            if "migrations" in path.parts or not _TABLE.search(source := path.read_text()):
                continue
            module = import_module(".".join(path.relative_to(ROOT / root).with_suffix("").parts))
            for node in ast.parse(source).body:
                if isinstance(node, ast.Assign) and isinstance(target := node.targets[0], ast.Name):
                    value = getattr(module, target.id)
                    texts[f"{module.__name__.removeprefix('tocsin.store.')}.{target.id}"] = getattr(
                        value, "text", value
                    )
    return {
        name: text
        for name, text in texts.items()
        if isinstance(text, str)
        and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE|WITH)\b", text)
        and _TABLE.search(text)
    }


@cache
def _phrases_of_statements() -> dict[str, frozenset[tuple[str, ...]]]:
    return {name: _phrases(text) for name, text in statements().items()}


@cache
def statements_in(query: str) -> list[str]:
    """Return the constants that a query contains, the largest first."""
    phrases = _phrases(query)
    scores = {
        name: (shared, -len(own))
        for name, own in _phrases_of_statements().items()
        if (shared := len(own & phrases)) >= _MIN_MATCH * len(own)
    }
    return sorted(scores, key=scores.__getitem__, reverse=True)


def name_of(query: str) -> str:
    """Return the constant or the caller of a query, or else its beginning, without the dates of partitions."""
    beginning = re.sub(r"_\d{8}", "", " ".join(query.split()))[:40].rstrip()
    return [*statements_in(query), *re.findall(r"/\* (\S+) \*/$", query), beginning][0]
