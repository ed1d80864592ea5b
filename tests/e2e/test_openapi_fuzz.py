"""Every response matches its operation's schema, checked by a fuzzer that knows only /openapi.json."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.platform import Platform

EXAMPLES = os.environ.get("FUZZ_EXAMPLES", "4")  # requests per operation; `make fuzz` makes 200
CONFIG = Path(__file__).with_name("schemathesis.toml")


@pytest.mark.gate
@pytest.mark.long
def test_api_keeps_to_its_schema(platform: Platform, tmp_path: Path) -> None:
    platform.node()
    command = [
        str(Path(sys.executable).with_name("schemathesis")), "--config-file", str(CONFIG), "run",
        str(platform.client.base_url.join("/openapi.json")), "--max-examples", EXAMPLES, "--phases", "examples,fuzzing",
        "--exclude-operation-id", "followRun", "--exclude-operation-id", "followEvents",
        "--continue-on-failure", "--generation-deterministic", "--suppress-health-check", "all", "--no-color",
        "--request-timeout", "60", "--workers", "4",
    ]  # fmt: skip
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    print(done.stdout[-3000:])
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Tested: " in done.stdout
