"""The examples of the guides to workflows run."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.dev.dev_process import Dev
from tests.cli.dev.test_manual_examples import execute
from tests.e2e.test_client import execute as evaluate
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tocsin.testing import Environment
from tocsin.workflows import testing

DOCS = ROOT / "docs"
SaveModule = Callable[[str, str], None]


@pytest.fixture
def save_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SaveModule]:
    """Provide a function that saves a guide's first example as an importable module."""
    monkeypatch.setenv("TOCSIN_API_URL", "http://tocsin.invalid")
    names = []

    def save(page: str, name: str) -> None:
        (tmp_path / f"{name}.py").write_text(examples(page)[0])
        monkeypatch.syspath_prepend(tmp_path)
        names.append(name)

    yield save
    for name in names:
        sys.modules.pop(name, None)


def examples(page: str) -> list[str]:
    return blocks(DOCS / f"guides/{page}.md", "python")


@pytest.mark.slow
def test_pytest_file_of_the_testing_guide_passes(save_module: SaveModule, tmp_path: Path) -> None:
    save_module("workflows", "approvals")
    (tmp_path / "test_approvals.py").write_text("\n".join(examples("testing-workflows")))
    command = [sys.executable, "-m", "pytest", "--quiet"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "5 passed" in result.stdout, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("page", "module", "value_count", "output"),
    [
        ("workflow-messages", "baskets", 7, ""),
        ("queues", "reports", 1, ""),
        ("streams", "chats", 3, "1 Thinking\n2 Light\n3 scatters.\n"),
    ],
)
def test_client_examples_return_the_values_in_their_comments(
    save_module: SaveModule,
    capsys: pytest.CaptureFixture[str],
    page: str,
    module: str,
    value_count: int,
    output: str,
) -> None:
    save_module(page, module)
    scope = dict(vars(importlib.import_module(module)))
    with Environment():
        results = [pair for block in examples(page)[1:] for pair in evaluate(block, scope)]
    assert len(results) == value_count
    assert [value for value, _ in results] == [comment for _, comment in results]
    assert capsys.readouterr().out == output


def test_tutorial_starts_its_workflow_from_python(
    save_module: SaveModule, capsys: pytest.CaptureFixture[str]
) -> None:
    save_module("workflows", "approvals")
    with Environment():
        exec(examples("workflows")[1], {})
    assert capsys.readouterr().out.endswith("invoice-8 rejected by Ada\n")


def test_agent_continues_a_long_conversation() -> None:
    scope: dict[str, Any] = {"__name__": "long_conversation"}
    exec(examples("agents")[0] + examples("agents")[-1], scope)

    def search_sixty_times(messages: list[str]) -> str:
        return "search: bell" if len(messages) <= 120 else f"{len(messages)} messages"

    outcome = testing.run(scope["long_research"], ["?"], activities={scope["ask_model"]: search_sixty_times})
    assert outcome.result == "121 messages"


@pytest.mark.parametrize(
    ("page", "name", "arguments", "result"),
    [
        ("activities", "welcome", ("Ada",), "Hello, Ada"),
        ("agents", "research", ("What is a tocsin?",), "An alarm bell."),
        ("workflow-rules", "bill", ("7",), "7: 12.0"),
        ("child-workflows", "watch", ("7",), 0),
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
    for block in examples(page):
        exec(compile(block, page, "exec", dont_inherit=True), scope)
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
        done = execute("".join(re.findall(r"^\$ (tocsin workflow .*\n)", text, re.MULTILINE)), dev, tmp_path)
        dev.process.wait_for_line("to Ada")
        assert dev.process.text("stderr").strip() == blocks(DOCS / "guides/workflows.md", "text")[0].strip()
    assert 'decide ["Ada", true]' in done.stdout
    assert '["Ada", "Please approve invoice-7 (1250.00 EUR)"]' in done.stdout
    assert '"open"' in done.stdout
    assert '"approved by Ada"' in done.stdout
    assert re.search(r"succeeded +invoice-7 approved by Ada", done.stdout)
