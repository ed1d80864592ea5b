"""The examples of the guides to workflows run."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.cli.dev.dev_process import Dev
from tests.cli.dev.test_manual_examples import BLOCK, execute
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tocsin.workflows import testing

DOCS = ROOT / "docs"


def test_tutorial_of_workflows_passes_its_own_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code = blocks(DOCS / "guides/workflows.md", "python")[0]
    test = "\n".join(blocks(DOCS / "guides/testing-workflows.md", "python"))
    monkeypatch.setenv("TOCSIN_API_URL", "http://tocsin.invalid")
    (tmp_path / "approvals.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    import approvals  # type: ignore[import-not-found]

    try:
        exec(test, dict(vars(approvals)))
    finally:
        del sys.modules["approvals"]


@pytest.mark.parametrize(
    ("page", "name", "arguments", "result"),
    [
        ("activities", "checkout", ("7", 250), "paid 7"),
        ("activities", "checkout", ("7", 250_000), "released 7"),
        ("workflow-rules", "trial", (), "ended after 14 days"),
        ("child-workflows", "express", ("a",), "label of a"),
        ("child-workflows", "reship", ("a",), "label of a"),
        ("child-workflows", "dispatch", ("a",), "Ada"),
        ("child-workflows", "fulfil", (["a", "b"],), ["label of a", "label of b"]),
    ],
)
def test_examples_of_a_workflow_guide_run(page: str, name: str, arguments: Any, result: Any) -> None:
    scope: dict[str, Any] = {"__name__": "guide"}
    for block in blocks(DOCS / f"guides/{page}.md", "python"):
        exec(block, scope)
        if name in scope:
            break
    assert testing.run(scope[name], *arguments).result == result


@pytest.mark.integration
@pytest.mark.long
def test_tutorial_of_workflows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = (DOCS / "guides/workflows.md").read_text()
    code = re.search(r"^```python\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert code
    (tmp_path / "approvals.py").write_text(code[1])
    monkeypatch.setenv("TOCSIN_WORKFLOWS", "approvals")
    with Dev(tmp_path) as dev:
        done = execute("".join(BLOCK.findall(text)), dev, tmp_path)
    assert '"open"' in done.stdout
    assert '"approved by Ada"' in done.stdout
    assert re.search(r"succeeded +invoice-7 approved by Ada", done.stdout)
