"""The first token, login and the audit log, using the command line and an API that requires authentication."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.command_line import tocsin
from tests.support.platform import Platform
from tocsin import durable


class Person:
    """Command-line user."""

    def __init__(self, platform: Platform, home: Path) -> None:
        url = str(platform.api_with(TOCSIN_AUTH="token").base_url)
        self.home = home
        self.env = {
            "TOCSIN_API_URL": url,
            "TOCSIN_CONFIG_HOME": str(home),
            "TOCSIN_DATABASE_URL": platform.database_url,
        }

    def says(self, *words: str, stdin: str = "") -> tuple[int, str, str]:
        if not stdin:
            return tocsin(*words, **self.env)
        command = [sys.executable, "-m", "tocsin_cli", *words]
        env = {**os.environ, **self.env}
        done = subprocess.run(command, env=env, input=stdin, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout, done.stderr


@pytest.fixture
def ada(platform: Platform, tmp_path: Path) -> Person:
    return Person(platform, tmp_path / "ada")


@pytest.mark.slow
def test_from_the_first_token_to_the_log_of_changes(ada: Person, monkeypatch: pytest.MonkeyPatch) -> None:
    assert ada.says("job", "list")[0] == 4
    token = ada.says("token", "create", "ada", "--role", "admin", "--team", "billing", "--here")[1]
    assert token.startswith("tcn_")
    code, _, stderr = ada.says("login", stdin=token)
    assert (code, "admin in billing" in stderr) == (0, True), stderr
    file = ada.home / "profile.json"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "billing" in ada.says("whoami")[1]
    ci = ada.says("token", "create", "ci", "--role", "editor")[1].strip()
    ada.env["TOCSIN_TOKEN"] = ci
    made = ada.says("job", "create", "nightly", "--url", "https://example.com/", "--cron", "0 2 * * *")
    assert made[0] == 0, made
    assert ada.says("audit")[0] == 4, "an editor does not read it"
    monkeypatch.setenv("TOCSIN_TOKEN", ci)
    assert durable({"task": "team.add", "args": [1, 2]}).start("sum", server=ada.env["TOCSIN_API_URL"])
    monkeypatch.delenv("TOCSIN_TOKEN")
    del ada.env["TOCSIN_TOKEN"]
    log = ada.says("audit")[1]
    assert "ci" in log
    assert "create job nightly" in log
    assert "the command line" in log
    listed = ada.says("token", "list", "-o", "name")[1].split()
    assert ada.says("token", "revoke", listed[0])[0] == 0
    assert ada.says("logout")[0] == 0
    assert not file.exists()
    assert ada.says("whoami")[0] == 4


@pytest.mark.slow
def test_api_that_others_reach_wants_a_decision(ada: Person) -> None:
    code, _, stderr = ada.says("api", "--host", "0.0.0.0", "--port", "0")
    assert (code, "TOCSIN_AUTH=token" in stderr) == (2, True), stderr
