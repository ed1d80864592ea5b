"""`make release-check` divides the long tests among its steps, and resumes after a failure."""

from __future__ import annotations

import json
import runpy
import sys
from pathlib import Path

import pytest
import yaml
from _pytest.mark import KeywordMatcher
from _pytest.mark.expression import Expression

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


@pytest.mark.parametrize(
    ("test", "step"),
    [
        ("ops/chaos/test_seeds.py/test_bench", "long-chaos"),
        ("e2e/combined/test_random_sequences.py/test_model[124]", "long-sequences-2"),
        ("e2e/combined/test_random_sequences.py/test_model[900]", "long-sequences-4"),
        ("tasks/workflows/test_random_ledgers.py/test_programs[1000]", "long-ledgers"),
        ("new/test_new.py/test_new", "long-other"),
    ],
)
def test_long_test_belongs_to_exactly_one_step(test: str, step: str) -> None:
    steps, keywords = CHECK["release_steps"](), KeywordMatcher({"long", *test.split("/")})
    expressions = {name: Expression.compile(steps[name].command[-1]) for name in CHECK["LONG_STEPS"]}
    assert [name for name, expression in expressions.items() if expression.evaluate(keywords)] == [step]


def test_each_step_has_its_own_github_job_except_the_mutants() -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]
    names = [name for name in CHECK["release_steps"]() if not name.startswith("mutant")]
    assert jobs["release-check"]["strategy"]["matrix"]["steps"] == [*names, "mutant"]


def test_step_over_the_time_limit_stays_marked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for limit, command, is_marked in ((3600, "false", False), (0, "false", True), (3600, "true", True)):
        monkeypatch.setitem(CHECK["run_steps"].__globals__, "MAX_STEP_SECONDS", limit)
        CHECK["run_steps"]({"step": CHECK["Step"]((command,))}, tmp_path)
        assert ("OVER AN HOUR" in capsys.readouterr().out) == is_marked
