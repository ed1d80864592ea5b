"""`TOCSIN_<NAME>_FILE` gives a value to settings, clients and the command line."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from celery import Celery

from beatshard.celery_beat.scheduler import settings_of
from tocsin.client.wire import server_of
from tocsin.config.settings import load, unknown
from tocsin.errors import InvalidError
from tocsin_cli.exits import ExitCode
from tocsin_cli.main import run

SetFile = Callable[[str, str | bytes], None]


@pytest.fixture
def set_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SetFile:
    monkeypatch.setattr(os, "environ", {"TOCSIN_CONFIG_HOME": str(tmp_path)})

    def write(name: str, content: str | bytes) -> None:
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        os.environ[f"TOCSIN_{name}_FILE"] = str(tmp_path / name)

    return write


def test_settings_are_read_from_files_and_stay_out_of_the_environment(set_file: SetFile) -> None:
    set_file("DATABASE_URL", "postgresql://app:secret@db/tocsin\r\n")
    set_file("WORKER_SLOTS", "7\n")
    set_file("BROKER_OPTIONS", '{"master_name": "main"}\n')
    environment = dict(os.environ)
    settings = load()
    assert settings.database_url == "postgresql://app:secret@db/tocsin"
    assert (settings.worker_slots, settings.broker_options) == (7, {"master_name": "main"})
    assert os.environ == environment


def test_secret_key_file_has_one_key_per_line(set_file: SetFile) -> None:
    set_file("SECRET_KEY", f"{'n' * 32}\n{'o' * 32}\n")
    settings = load()
    assert settings.secret_key.get_secret_value() == ""
    assert settings.secret_key_file == os.environ["TOCSIN_SECRET_KEY_FILE"]


def test_setting_both_variable_and_file_is_rejected(set_file: SetFile) -> None:
    set_file("ZONE", "a")
    os.environ["TOCSIN_ZONE"] = ""
    assert load().zone == "a"
    os.environ["TOCSIN_ZONE"] = "b"
    with pytest.raises(InvalidError, match="remove TOCSIN_ZONE or TOCSIN_ZONE_FILE"):
        load()


@pytest.mark.parametrize("content", [b"\xff\xfe", b"a\0b", b"x" * 1_048_577], ids=["bytes", "null", "large"])
def test_unusable_content_is_rejected(set_file: SetFile, content: bytes) -> None:
    set_file("ZONE", content)
    with pytest.raises(InvalidError, match="set TOCSIN_ZONE_FILE to the path of a text file"):
        load()


def test_invalid_json_is_reported_with_its_variable(set_file: SetFile) -> None:
    set_file("BROKER_TLS", "ca_certs=/ca.pem")
    with pytest.raises(InvalidError, match="set TOCSIN_BROKER_TLS to a JSON object"):
        load()


@pytest.mark.usefixtures("set_file")
@pytest.mark.parametrize("name", ["TOCSIN_TOKEN_FILE", "TOCSIN_TEAM_FILE"])
def test_command_reports_a_missing_file(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    os.environ[name] = "/missing/secret"
    assert run(["job", "list", "--server", "http://127.0.0.1:1"]) == ExitCode.INVALID
    assert f"{name}: the file cannot be read: No such file" in capsys.readouterr().err


def test_client_reads_server_and_token_from_files(set_file: SetFile) -> None:
    set_file("API_URL", "https://tocsin.example\n")
    set_file("TOKEN", "abc\n")
    server = server_of(None, None, None)
    assert (server.url, server.headers["authorization"]) == ("https://tocsin.example", "Bearer abc")


def test_files_have_priority_over_the_celery_app(set_file: SetFile) -> None:
    set_file("DATABASE_URL", "postgresql://db/tocsin")
    set_file("BROKER_URL", "amqp://from-file//")
    assert (
        settings_of(Celery(broker="amqp://from-app//", set_as_current=False)).broker_url
        == "amqp://from-file//"
    )


def test_misspelt_file_variable_gets_a_suggestion() -> None:
    assert unknown("TOCSIN_TOKEN_FILE") is None
    assert str(unknown("TOCSIN_DATABSE_URL_FILE")).endswith("write TOCSIN_DATABASE_URL_FILE")
    assert unknown("TOCSIN_LOG_FILE") is not None


def test_byte_order_mark_is_ignored(set_file: SetFile) -> None:
    set_file("DATABASE_URL", "\ufeffpostgresql://db/tocsin\r\n")
    assert load().database_url == "postgresql://db/tocsin"


def test_token_with_a_second_line_is_refused_and_not_shown(
    set_file: SetFile, capsys: pytest.CaptureFixture[str]
) -> None:
    set_file("TOKEN", "tcn_secret\n# for the pipeline\n")
    assert run(["whoami", "--server", "http://127.0.0.1:1"]) == ExitCode.USAGE
    error = capsys.readouterr().err
    assert "the token contains a line break" in error
    assert "tcn_secret" not in error
