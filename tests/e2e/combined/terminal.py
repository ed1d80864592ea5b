"""Command line of the combined deployment."""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.cli.api_stub import ApiStub, Request
from tests.e2e.combined.deployment import MINUTE, Deployment
from tocsin_cli.main import run


class Terminal(ApiStub):
    """Command line whose requests are relayed to the API of a deployment."""

    def __init__(self, tocsin: Deployment, capsys: pytest.CaptureFixture[str]) -> None:
        super().__init__()
        self.tocsin, self._capsys = tocsin, capsys

    def take(self, request: Request) -> tuple[int, Any]:
        response = self.tocsin.http.request(
            request.method, f"{request.path}?{request.query}", json=request.body
        )
        return response.status_code, response.json() if response.content else None

    def type(self, command: str, code: int = 0) -> str:
        """Execute a command, let the services work, and return what the command has printed."""
        self._capsys.readouterr()
        self.tocsin.clock.advance(MINUTE)
        exit_code = run([*command.split(), "--server", self.url])
        printed = "".join(self._capsys.readouterr())
        assert exit_code == code, printed
        self.tocsin.settle()
        return printed

    def follow(self, text: str, words: str, options: str = "") -> str:
        """Execute the command in a text that begins with these words."""
        (command,) = set(re.findall(f"tocsin ({words}[^`\n]*)", text))
        return self.type(f"{command} {options}")
