"""The image's health check and entry point, executed without a container."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.receiver import Receiver

_PARTS = ROOT / "compose" / "tocsin"


def test_health_check_fails_unless_the_process_is_ready(receiver: Receiver) -> None:
    command = [sys.executable, str(_PARTS / "healthy.py"), f"{receiver.url}/status/503"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, "503" in result.stderr) == (1, True)


def test_health_check_ignores_the_proxy_of_jobs(receiver: Receiver) -> None:
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        environment = {"http_proxy": f"http://127.0.0.1:{closed_port.getsockname()[1]}"}
        command = [sys.executable, str(_PARTS / "healthy.py"), f"{receiver.url}/ok"]
        assert subprocess.run(command, env=environment, check=False).returncode == 0


def _enter(**variables: str) -> subprocess.CompletedProcess[str]:
    command = ["sh", str(_PARTS / "entrypoint.sh"), "env"]
    environment = {"PATH": os.environ["PATH"], **variables}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_option_of_flower_comes_from_its_file(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("user:p'$HOME`x`\n")
    lines = _enter(FLOWER_BASIC_AUTH_FILE=str(secret), TOCSIN_ZONE="a b").stdout.splitlines()
    assert "FLOWER_BASIC_AUTH=user:p'$HOME`x`" in lines
    assert "TOCSIN_ZONE=a b" in lines
    assert not [line for line in lines if "_FILE=" in line]


@pytest.mark.parametrize("name", ["TOCSIN_SECRET_KEY", "TOCSIN_POLICY", "SSL_CERT", "AWS_WEB_IDENTITY_TOKEN"])
def test_other_file_variables_are_unchanged(name: str, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("first\nsecond\n")
    lines = _enter(**{f"{name}_FILE": str(file)}).stdout.splitlines()
    assert [line for line in lines if line.startswith(name)] == [f"{name}_FILE={file}"]


def test_flower_does_not_start_without_its_password_file(tmp_path: Path) -> None:
    result = _enter(FLOWER_BASIC_AUTH_FILE=str(tmp_path / "none"))
    assert result.returncode == 7
    assert "FLOWER_BASIC_AUTH_FILE: cannot read" in result.stderr
