"""The pages that need a server are executed, command by command, against a real dev server."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.dev.dev_process import Dev
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.services import CURL, search_path

pytestmark = pytest.mark.integration

DOCS = ROOT / "docs"
BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ANSWER = re.compile(
    r"^```sh\n((?:(?!^```).)*)^```\n\n(?:[^\n]+\n\n)?```json\n(.*?)^```$", re.MULTILINE | re.DOTALL
)


def execute(script: str, dev: Dev, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run the commands as a user would, with the addresses of this server."""
    target = re.search(r"^  Target +(\S+)", dev.process.text("stdout"), re.MULTILINE)
    assert target
    script = script.replace("http://127.0.0.1:17420", target[1]).replace("http://127.0.0.1:7420", dev.url)
    binaries = directory / "bin"
    binaries.mkdir(exist_ok=True)
    (binaries / "tocsin").write_text(f'#!/bin/sh\nexec {sys.executable} -m tocsin_cli "$@"\n')
    (binaries / "tocsin").chmod(0o755)
    environment = {**os.environ, "PATH": f"{binaries}:{os.environ['PATH']}", "TOCSIN_API_URL": dev.url}
    done = subprocess.run(
        ["bash", "-euxo", "pipefail", "-c", script],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
    return done


@pytest.mark.slow
def test_first_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = DOCS / "start/first-steps.md"
    (module,) = blocks(page, "python")
    (tmp_path / "reports.py").write_text(module)
    monkeypatch.setenv("TOCSIN_FUNCTIONS", "reports")
    with Dev(tmp_path) as dev:
        printed = execute("exec 2>&1\n" + "".join(blocks(page, "sh")), dev, tmp_path).stdout
        assert dev.process.text("stderr") == "", "the first steps cause a warning"
    shown = "".join(blocks(page, "text"))
    for expected in (
        "succeeded in ", "attempt 1 failed: http 503; retry", "attempt 2 failed: http 503; retry", "failed: http 404\n",
        "\nexit code 1\n", "+ morning\n    next: ", "07:30:00 UTC, ", "\nreport written\n",
    ):  # fmt: skip
        assert (expected in shown, expected in printed) == (True, True), expected
    assert "failed: -" not in printed, "an attempt that succeeded is reported as failed"


def test_api_examples_return_the_documented_output(
    dev: Dev, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", search_path(CURL))
    text = (DOCS / "reference/api.md").read_text()
    answers = {commands: json.loads(answer) for commands, answer in ANSWER.findall(text)}
    assert len(answers) == 2
    for commands in BLOCK.findall(text):
        done = execute(commands, dev, tmp_path)
        if commands in answers:
            response = json.loads(done.stdout)
            for field, value in answers[commands].items():
                assert response[field] == value or field in ("jobId", "runId", "nextRunAt"), field
