"""No test is skipped or expected to fail without a reason."""

from __future__ import annotations

import ast

import pytest

from tests.guards.sources import dotted, shown
from tests.support.paths import ROOT

MARKS = ("skip", "skipif", "xfail")


def without_reason(source: str) -> list[str]:
    """List skips and expected failures that have no reason."""
    if not any(f".{mark}" in source for mark in MARKS):  # parsing all tests would take seconds
        return []
    tree = ast.parse(source)
    called = {id(node.func): node for node in ast.walk(tree) if isinstance(node, ast.Call)}
    violations = []
    for node in ast.walk(tree):
        if not isinstance(node, ast.Attribute):
            continue
        name = dotted(node)
        if name not in {f"pytest.mark.{mark}" for mark in MARKS} | {"pytest.skip", "pytest.xfail"}:
            continue
        call = called.get(id(node))
        if call is None or not _has_reason(call, positional=not name.endswith("skipif")):
            violations.append(f"{node.lineno}: {name}")
    return violations


def _has_reason(call: ast.Call, *, positional: bool) -> bool:
    texts = [keyword.value for keyword in call.keywords if keyword.arg in ("reason", "msg")]
    texts += call.args[:1] if positional else []
    return any(not isinstance(text, ast.Constant) or str(text.value or "").strip() for text in texts)


def _sources() -> list[tuple[str, str]]:
    return [(shown(path), path.read_text()) for path in sorted((ROOT / "tests").rglob("*.py"))]


def test_no_test_is_left_out_without_a_reason() -> None:
    assert [f"{name}:{what}" for name, text in _sources() for what in without_reason(text)] == []


@pytest.mark.parametrize(
    "source",
    [
        "@pytest.mark.skip\ndef test(): ...",
        "@pytest.mark.skipif(True)\ndef test(): ...",
        "@pytest.mark.xfail(reason='')\ndef test(): ...",
        "def test():\n    pytest.skip()",
    ],
)
def test_guard_sees_a_missing_reason(source: str) -> None:
    assert len(without_reason("import pytest\n" + source)) == 1


def test_guard_lets_a_reason_pass() -> None:
    assert without_reason("import pytest\n@pytest.mark.skipif(True, reason='why')\ndef test(): ...") == []
