"""A test whose service is missing is left out and reported, except in CI."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.services import OMIT_NOTHING

TESTS = """
import psutil, pytest
from tests.support.services import Service

psutil.LINUX = False

@pytest.fixture(scope="session")
def server():
    return Service("server", "", ("tocsin-no-server",)).program()

def test_first(server): ...
def test_second(server): ...
def test_tool(): Service("tool", "", ("tocsin-no-tool",)).program()
def test_plain(): ...
@pytest.mark.linux
def test_linux(): ...
"""


@pytest.mark.parametrize(
    ("ci", "code", "report", "counts"),
    [
        (
            "",
            0,
            "^Left out 4 tests for lack of Linux, server, tool.* To include them, ",
            "1 passed, 4 skipped",
        ),
        ("true", 1, "server is missing. Run `make services`", "1 failed, 1 passed, 3 errors"),
    ],
)
def test_missing_service_fails_only_in_ci(
    tmp_path: Path, ci: str, code: int, report: str, counts: str
) -> None:
    (tmp_path / "test_inner.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = linux")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "tests.support.omissions"]
    with Process(command, env={"PYTHONPATH": str(ROOT), "CI": ci, OMIT_NOTHING: ""}, cwd=tmp_path) as session:
        assert session.wait() == code
        session.wait_for_line(report)
        session.wait_for_line(counts)
