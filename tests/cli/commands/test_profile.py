"""Several servers, each with its name and its token."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tocsin.client import profile

WHO = {"name": "ada", "role": "admin", "namespace": "billing", "operator": False}


@pytest.fixture(autouse=True)
def home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    monkeypatch.setenv("TOCSIN_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("TOCSIN_PROFILE", "")  # restored after the test, even if a command sets it
    return tmp_path


def log_in(cli: Cli, server: ApiStub, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    server.answer("GET", "/whoami", 200, WHO)
    server.answer("GET", "/jobs", 200, {"items": [], "nextCursor": None})
    monkeypatch.setattr("sys.stdin", io.StringIO(f"tcn_{name}\n"))
    assert cli("login", "--profile", name, api=server).code == 0


def test_commands_use_the_server_and_token_of_their_profile(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ApiStub() as first, ApiStub() as second:
        log_in(cli, first, "staging", monkeypatch)
        log_in(cli, second, "prod", monkeypatch)
        assert cli("job", "list").code == 0  # the last login is the current profile
        assert cli("profile", "use", "staging").code == 0
        assert cli("job", "list").code == 0
        assert cli("--profile", "prod", "job", "list").code == 0
        authorizations = [
            [r.headers["authorization"] for r in api.requests if r.path == "/jobs"] for api in (first, second)
        ]
        assert authorizations == [["Bearer tcn_staging"], ["Bearer tcn_prod"] * 2]


def test_profiles_are_listed_and_forgotten(cli: Cli, monkeypatch: pytest.MonkeyPatch, home: Path) -> None:
    with ApiStub() as api:
        log_in(cli, api, "prod", monkeypatch)
        assert cli("profile", "list", "-o", "name").out == "prod\n"
        assert "tcn_" not in cli("profile", "list", "-o", "json").out
        assert cli("profile", "use", "nope").code == 3
        assert cli("--profile", "nope", "job", "list").code == 2
        monkeypatch.setenv("TOCSIN_PROFILE", "")
        assert cli("profile", "remove", "prod").code == 0
        assert not list(home.iterdir())


def test_login_of_an_older_release_becomes_a_profile(home: Path) -> None:
    (home / "profile.json").write_text(json.dumps({"server": "http://x:1", "token": "tcn_x"}))
    assert profile.load() == profile.Profile("http://x:1", "tcn_x")


def test_profile_that_is_named_comes_before_the_environment(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ApiStub() as prod, ApiStub() as other:
        log_in(cli, prod, "prod", monkeypatch)
        monkeypatch.setenv("TOCSIN_API_URL", other.url)
        monkeypatch.setenv("TOCSIN_TOKEN", "tcn_other")
        assert "TOCSIN_API_URL" in cli("profile", "use", "prod").err
        assert cli("job", "list").code == 3  # the other server has no job list
        assert cli("--profile", "prod", "job", "list").code == 0
        assert [request.headers["authorization"] for request in other.requests] == ["Bearer tcn_other"]


def test_login_elsewhere_does_not_replace_a_profile(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    with ApiStub() as prod, ApiStub() as other:
        log_in(cli, prod, "prod", monkeypatch)
        monkeypatch.setattr("sys.stdin", io.StringIO("tcn_x\n"))
        refused = cli("login", api=other)
        assert (refused.code, "--profile NAME" in refused.err) == (2, True)
        log_in(cli, other, "other", monkeypatch)
        assert cli("logout").code == 0
        assert [profile["present"] for profile in json.loads(cli("profile", "list", "-o", "json").out)] == [
            False
        ]
