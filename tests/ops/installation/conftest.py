"""Fixtures: an installation outside of the repository, and the command line."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.ops.installation.tools import python_packages
from tests.support.paths import ROOT
from tocsin_cli.main import run

Tocsin = Callable[..., tuple[int, str, str]]


def install(source: str, target: Path) -> Path:
    """Install tocsin without its dependencies, as `pip install SOURCE` does, and return the directory."""
    options = ["--quiet", "--no-deps", "--no-compile", "--no-build-isolation", f"--target={target}"]
    done = subprocess.run(
        [sys.executable, "-m", "pip", "install", *options, source],
        env={**os.environ, "PYTHONPATH": str(python_packages("hatchling"))},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return target


def run_installed(installed: Path, directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the installed `tocsin` in a directory, with the dependencies of the tests."""
    variables = {key: value for key, value in os.environ.items() if not key.startswith("TOCSIN_")}
    return subprocess.run(
        [sys.executable, "-m", "tocsin_cli", *arguments],
        cwd=directory,
        env={**variables, "PYTHONPATH": str(installed)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of an installation from the repository; pip builds the wheel."""
    return install(str(ROOT), tmp_path_factory.mktemp("installed"))


@pytest.fixture
def tocsin(capsys: pytest.CaptureFixture[str]) -> Tocsin:
    """Runs a command line in this process and returns its exit code, stdout and stderr."""

    def call(*arguments: str) -> tuple[int, str, str]:
        capsys.readouterr()
        code = run(arguments)
        return code, *capsys.readouterr()

    return call
