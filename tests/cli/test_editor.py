"""`job edit` in an editor: the edited text is never lost, whatever the outcome."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job

JOB = "/jobs/name:nightly-close"
Editor = Callable[..., Path]


@pytest.fixture
def editor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, api: ApiStub) -> Editor:
    """Provide a factory for a fake editor that makes one replacement each time it opens.

    The editor saves the texts it was shown; the factory returns their location.
    """
    monkeypatch.setattr("tocsin_cli.terminal.interactive", lambda: True)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.delenv("VISUAL", raising=False)
    api.answer("GET", JOB, 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}", 200, job())

    def typing(*changes: tuple[str, str]) -> Path:
        script, shown = tmp_path / "editor.py", tmp_path / "shown"
        shown.mkdir()
        script.write_text(
            "import pathlib, sys\n"
            f"changes, shown = {changes!r}, pathlib.Path({str(shown)!r})\n"
            "path = pathlib.Path(sys.argv[1]); text = path.read_text()\n"
            "turn = len(list(shown.iterdir())); (shown / str(turn)).write_text(text)\n"
            "path.write_text(text.replace(*changes[turn]) if turn < len(changes) else text)\n"
        )
        monkeypatch.setenv("EDITOR", f"{sys.executable} {script}")
        return shown

    return typing


def kept(text: str) -> Path:
    match = re.search(r"your text is saved in (\S+);.* tocsin job edit nightly-close -f \1", text)
    assert match, text
    return Path(match[1])


def test_invalid_text_is_reopened_with_the_reason(editor: Editor, api: ApiStub, cli: Cli) -> None:
    api.answer("PATCH", f"/jobs/{JOB_ID}", 200, job())
    shown = editor(("30 2 * * *", "30 25 * * *"), ("\ncatchUp", "\n# mine\ncatchUp"), ("30 25 *", "30 5 *"))
    assert cli("job", "edit", "nightly-close", api=api).code == 0
    assert api.sent("PATCH")[0].body == {"schedule": {"cron": "30 5 * * *"}}
    again = (shown / "1").read_text()
    assert again.startswith("#! error: ")
    assert "#/schedule/cron: `25` is outside 0-23. Write a value from 0 to 23" in again
    assert (shown / "2").read_text().count("#! error: ") == 1, "the reasons before are taken away"
    assert not list(shown.parent.glob("*.tocsin.yaml"))


def test_closed_without_a_change_it_is_kept(editor: Editor, api: ApiStub, cli: Cli) -> None:
    editor(("30 2 * * *", "30 25 * * *"))
    result = cli("job", "edit", "nightly-close", api=api)
    assert result.code == 7
    assert "30 25 * * *" in kept(result.err).read_text()


def test_text_rejected_by_the_server_is_kept(editor: Editor, api: ApiStub, cli: Cli) -> None:
    api.answer("PATCH", f"/jobs/{JOB_ID}", 412, problem("stale_version", "the job is at version 8"))
    editor(("30 2 * * *", "30 5 * * *"))
    result = cli("job", "edit", "nightly-close", api=api)
    assert result.code == 5
    assert "30 5 * * *" in kept(result.err).read_text()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["no-such-editor", "'", "false", " "])
def test_broken_editor_is_not_reported_as_a_bug(
    command: str, editor: Editor, api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("EDITOR", command)
    monkeypatch.setenv("PATH", "/usr/bin:/bin" if command == "false" else "")
    result = cli("job", "edit", "nightly-close", api=api)
    assert result.code == 2, result.err
    assert "fix: set EDITOR" in result.err
    assert "kept" not in result.err
    assert not list(tmp_path.glob("*.tocsin.yaml"))
