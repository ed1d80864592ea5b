"""The wheel of `tocsin_track`, installed alone with the oldest Python and Celery that it declares."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.paths import ROOT

OLDEST_CELERY = ("celery==5.3.0", "kombu==5.3.0", "amqp==5.1.1", "vine==5.0.0")


@pytest.fixture(scope="session")
def oldest_python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the interpreter, which comes from conda-forge."""
    directory, uv = tmp_path_factory.mktemp("oldest-python"), Path(sys.executable).with_name("uv")
    project = tomllib.loads((ROOT / "track/pyproject.toml").read_text())["project"]
    assert project["dependencies"][0].startswith(OLDEST_CELERY[0].replace("==", ">=").removesuffix(".0"))
    package = project["requires-python"].replace(">=", "python=")
    subprocess.run(
        ["micromamba", "create", "-qy", "-p", directory / "env", "-c", "conda-forge", package], check=True
    )
    subprocess.run([uv, "build", "--quiet", "--wheel", "--out-dir", directory, ROOT / "track"], check=True)
    python, (wheel,) = directory / "env/bin/python", directory.glob("*.whl")
    subprocess.run(
        [uv, "pip", "install", "--quiet", "--python", python, wheel, *OLDEST_CELERY, "redis<5"], check=True
    )
    return python
