"""The image `tocsin:dev`, built as `make image` does: from a wheel and Debian's packages, without a registry."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.docker import DockerEngine
from tocsin import __version__

ROOT = Path(__file__).parents[2]


@pytest.mark.image
@pytest.mark.timeout(2400)  # two package managers download and install everything
def test_the_image_runs_tocsin_as_an_ordinary_user_and_lists_its_components(engine: DockerEngine) -> None:
    env = {**os.environ, "DOCKER_HOST": engine.url, "PYTHON": sys.executable}
    built = subprocess.run(
        [ROOT / "ops/offline/images.sh", "tocsin"], env=env, capture_output=True, text=True, check=False
    )
    assert built.returncode == 0, built.stdout + built.stderr

    def output(*command: str) -> str:
        argv = ["docker", "run", "--rm", "--network", "none", "tocsin:dev", *command]
        return subprocess.run(argv, env=env, capture_output=True, text=True, check=True).stdout

    assert __version__ in output("tocsin", "--version")
    assert output("id", "-un").strip() == "tocsin"
    components = json.loads(output("cat", "/usr/share/sbom/tocsin.cdx.json"))["components"]
    assert {"tocsin", "celery", "libc6"} <= {component["name"] for component in components}
