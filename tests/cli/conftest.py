"""Fixtures: the recorded API, the command line in this process, golden files."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.cli.api_stub import ApiStub
from tocsin_cli.main import run

GOLDEN = Path(__file__).with_name("golden")


@dataclass(frozen=True, slots=True)
class Result:
    """Exit code and output of a command."""

    code: int
    out: str
    err: str


Cli = Callable[..., Result]


@pytest.fixture
def api() -> Iterator[ApiStub]:
    """Provide an API stub with recorded responses."""
    with ApiStub() as stub:
        yield stub


@pytest.fixture
def cli(capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture) -> Cli:
    """Provide a function that runs a command in this process; `api=` selects its server."""
    caplog.set_level(logging.NOTSET, "tocsin.config")  # restores the level, which `tocsin dev` raises

    def call(*arguments: str, api: ApiStub | None = None) -> Result:
        capsys.readouterr()
        code = run([*arguments, *(["--server", api.url] if api else [])])
        captured = capsys.readouterr()
        return Result(code, captured.out, captured.err)

    return call


@pytest.fixture
def golden() -> Callable[[str, str], None]:
    """Provide a function that compares a text with a file in golden/; UPDATE_GOLDEN=1 writes the file instead."""

    def check(name: str, text: str) -> None:
        path = GOLDEN / f"{name}.txt"
        if os.environ.get("UPDATE_GOLDEN"):
            path.write_text(text)
        assert text == path.read_text(), f"{path.name} differs; UPDATE_GOLDEN=1 accepts it"

    return check


Golden = Callable[[str, str], None]
