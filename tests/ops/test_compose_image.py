"""The image's health check and entry point, executed without a container."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.receiver import Receiver

_PARTS = ROOT / "compose" / "tocsin"


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


def _peers() -> set[int]:
    code = f"import sys; sys.path.insert(0, {str(_PARTS)!r}); import healthy; print(*healthy.peers({os.getpid()}))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    return {int(port) for port in done.stdout.split()}


def test_only_established_connections_of_the_process_count(server: socket.socket) -> None:
    port = server.getsockname()[1]
    assert port not in _peers(), "a listening socket is no connection"
    with socket.create_connection(("127.0.0.1", port)):
        assert port in _peers()
    assert port not in _peers(), "a closed connection is none"


def test_connection_of_another_process_does_not_count(server: socket.socket) -> None:
    port = server.getsockname()[1]
    code = f"import socket; s = socket.create_connection(('127.0.0.1', {port})); print(flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"\n"
        assert port not in _peers()
        other.communicate(b"\n")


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
