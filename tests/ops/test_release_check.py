"""`make release-check` judges one commit, and `make search` uses new seeds."""

from __future__ import annotations

import runpy
import subprocess
from itertools import islice

import pytest
import yaml

from tests.support.paths import ROOT

CHECK, SEARCH = (runpy.run_path(str(ROOT / f"ops/release/{name}.py")) for name in ("check", "search"))
COMMIT = [
    "git",
    "-c",
    "user.name=Test",
    "-c",
    "user.email=test@example.com",
    "commit",
    "--allow-empty",
    "-qm",
    "Change",
]


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    (tmp_path / ".gitignore").write_text("build")
    for command in (["git", "init", "-q"], ["git", "add", "."], COMMIT):
        subprocess.run(command, cwd=tmp_path, check=True)
    return tmp_path


def test_passed_step_counts_only_for_its_commit(checkout, capsys):
    steps = {name: ("sh", "-c", f"echo {name} >> build/calls; {name}") for name in ("false", "true")}
    assert CHECK["run_steps"](steps, checkout, only="true")
    assert "1 of 2 steps passed" in capsys.readouterr().out
    assert not CHECK["run_steps"](steps, checkout)
    subprocess.run(COMMIT, cwd=checkout, check=True)
    assert not CHECK["run_steps"](steps, checkout)
    assert (checkout / "build/calls").read_text().split() == ["true", "false", "false", "true"]


@pytest.mark.parametrize(
    ("change", "message"), [(COMMIT, "during the step"), (["touch", "new.py"], "new.py")]
)
def test_step_does_not_count_if_the_checkout_changes(checkout, change, message):
    with pytest.raises(SystemExit, match=message):
        CHECK["run_steps"]({"step": change}, checkout)
    assert list(checkout.rglob("*.passed")) == []


def test_github_runs_each_step_and_the_search():
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]
    assert jobs["release-check"]["strategy"]["matrix"]["steps"] == list(CHECK["STEPS"])
    assert any(step.get("run", "").startswith("make search") for step in jobs["search"]["steps"])


def test_search_has_new_seeds_until_its_time_is_over():
    first, second = (list(islice(SEARCH["searches"](60), 4)) for _ in range(2))
    assert len({*first, *second}) == 8
    assert list(SEARCH["searches"](0)) == []


def test_search_continues_after_a_failure_and_prints_its_command(tmp_path, capsys):
    assert SEARCH["run_commands"](["false SEED=7", "echo later"], tmp_path) == 1
    assert "false SEED=7: FAILED" in capsys.readouterr().out
    assert (tmp_path / "2.log").read_text() == "later\n"
