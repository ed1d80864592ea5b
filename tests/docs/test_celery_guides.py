"""The examples of the guides to Celery work as the pages show."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from redis import Redis

from tests.support.manual import blocks
from tests.support.paths import ROOT
from tocsin.embedded import EmbeddedBroker

GUIDES = ROOT / "docs/guides"

pytestmark = pytest.mark.slow


def run_python(directory: Path, *arguments: str) -> str:
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("CELERY_", "TOCSIN_"))
    }
    result = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_comparison_of_the_sample_app_has_the_documented_output(tmp_path: Path) -> None:
    page = GUIDES / "celery.md"
    (tmp_path / "proj.py").write_text(blocks(page, "python")[0])
    (example,) = (text for text in blocks(page, "console") if text.startswith("$ tocsin compare"))
    command, *lines = example.splitlines()
    output = run_python(tmp_path, str(Path(sys.executable).with_name("tocsin")), *command.split()[2:])
    for line in lines:
        if line != "…":
            assert re.search(re.sub(r"\d{4}\\-\d\d\\-\d\d", r"[\\d-]+", re.escape(line)), output), output


@pytest.mark.integration
def test_delayed_tasks_of_the_guide_are_parked(tmp_path: Path) -> None:
    app, call, _, stamped_call, _ = blocks(GUIDES / "delayed-tasks.md", "python")
    broker = EmbeddedBroker().start()  # not the session's, whose queues other tests use
    try:
        (tmp_path / "proj.py").write_text(app.replace("redis://localhost", broker.url))
        run_python(tmp_path, "-c", call + stamped_call)
        with Redis.from_url(broker.url) as redis:
            assert (redis.llen("tocsin.delayed"), redis.llen("celery")) == (2, 0)
    finally:
        broker.stop()
