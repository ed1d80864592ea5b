"""Modules and functions stay small."""

from __future__ import annotations

import ast

from tests.guards.sources import all_modules, nodes_of, shown

MODULE_LINES = 1000
FUNCTION_LINES = 80


def too_long(source: str) -> list[str]:
    """List the module and the functions that exceed their line limit."""
    violations = []
    lines = source.count("\n")
    if lines > MODULE_LINES:
        violations.append(f"module of {lines} lines")
    for node in nodes_of(source):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length > FUNCTION_LINES:
                violations.append(f"{node.lineno}: {node.name} of {length} lines")
    return violations


def test_modules_and_functions_stay_small() -> None:
    assert [f"{shown(path)}: {what}" for path, text in all_modules() for what in too_long(text)] == []


def test_guard_detects_oversized_code() -> None:
    assert too_long("x = 1\n" * 1001) == ["module of 1001 lines"]
    assert too_long("class A:\n    async def f(self):\n" + "        x = 1\n" * 80) == ["2: f of 81 lines"]
    assert too_long("def f():\n" + "    x = 1\n" * 49) == []
