"""`make release-check` resumes after a failure."""

from __future__ import annotations

import json
import runpy
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

CHECK = runpy.run_path(str(ROOT / "ops/release/check.py"))
_TESTS = """
from pathlib import Path

def record(name):
    with Path(__file__).with_name("calls").open("a") as file:
        file.write(name + " ")

def test_good():
    record("good")

def test_broken():
    record("broken")
    assert Path(__file__).with_name("repaired").exists()
"""


@pytest.mark.slow
def test_only_failed_steps_are_repeated_until_all_pass(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(_TESTS)
    calls, step = tmp_path / "calls", CHECK["Step"]
    pytest = ("env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", sys.executable, "-m", "pytest", str(tmp_path))
    steps = {"tests": step(pytest, True), "other": step(("sh", "-c", f"printf 'other ' >> {calls}"))}

    def check() -> tuple[bool, list[str]]:
        calls.write_text("")
        return CHECK["run_steps"](steps, tmp_path / "results"), calls.read_text().split()

    assert check() == (False, ["good", "broken", "other"])
    (tmp_path / "repaired").touch()
    assert check() == (True, ["broken"])
    assert check() == (True, ["good", "broken", "other"])


def test_result_of_a_concurrent_call_is_kept(tmp_path: Path) -> None:
    record, other = tmp_path / "results.json", '{"other": {"code": 1, "seconds": 1, "commit": ""}}'
    steps = {"own": CHECK["Step"](("sh", "-c", 'echo "$0" > "$1"', other, str(record)))}
    assert CHECK["run_steps"](steps, tmp_path)
    assert json.loads(record.read_text()).keys() == {"own", "other"}
