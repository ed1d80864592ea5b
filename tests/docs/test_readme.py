"""The examples of the README work exactly as they stand."""

from __future__ import annotations

import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from redis import Redis

from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tocsin.embedded import EmbeddedBroker, EmbeddedPostgres
from tocsin.embedded.postgres import USER
from tocsin.workflows.testing import start

README = ROOT / "README.md"
PROJECT = """
from celery import Celery

app = Celery("proj")
app.conf.beat_schedule = {"tick": {"task": "proj.tick", "schedule": 1}}
"""


def commands(word):
    """Return the console block that contains this word, as a script."""
    (block,) = (block for block in blocks(README, "console") if word in block)
    return block.replace("$ ", "")


def installed_checkout(directory):
    """Give a directory the Makefile, and an environment that `make dev` takes as installed."""
    shutil.copy(ROOT / "Makefile", directory)
    (directory / ".venv").mkdir()
    (directory / ".venv/bin").symlink_to(Path(sys.executable).parent)
    for name in ("pyproject.toml", "constraints.txt", ".venv/.dev"):
        (directory / name).touch()


@pytest.mark.integration
@pytest.mark.slow
def test_workflow_example_reaches_its_first_step(tmp_path):
    installed_checkout(tmp_path)
    (name,) = re.findall(r"Save it as `(.*?)`", README.read_text())
    (tmp_path / name).write_text(blocks(README, "python")[0])
    port = reserve_port()
    env = {"ARGS": f"--port {port}", "MAKEFLAGS": ""}
    with Process(["sh", "-ec", commands("TOCSIN_WORKFLOWS")], env=env, cwd=tmp_path) as first_terminal:
        script = first_terminal.wait_for_line(r"^First \. (.*)")[1]
        assert Path(script).samefile(tmp_path / ".venv/bin/activate")
        first_terminal.wait_for_line("^For development only")
        env = {"PATH": os.defpath, "TOCSIN_API_URL": f"http://127.0.0.1:{port}"}
        subprocess.run(["sh", "-ec", commands("workflow start")], env=env, cwd=tmp_path, check=True)
        first_terminal.wait_for_line("welcome to ada@example.com")


@pytest.mark.integration
@pytest.mark.slow
def test_beat_example_sends_a_task_from_an_empty_database(tmp_path):
    (tmp_path / "proj.py").write_text(PROJECT)
    script = commands("celery -A")
    with (
        EmbeddedPostgres() as server,
        EmbeddedBroker() as broker,
        Redis.from_url(broker.url, socket_timeout=None) as queues,
    ):
        env = {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}", "CELERY_BROKER_URL": broker.url,
            "PGPORT": str(server.port), "PGUSER": USER, "PGPASSWORD": urlsplit(server.url).password,
        }  # fmt: skip
        with Process(["sh", "-ec", script], env=env, cwd=tmp_path) as shell:
            assert b"proj.tick" in (queues.blpop(["celery"], int(PATIENCE)) or [b""])[-1], shell.text()


def test_workflow_example_waits_for_three_days(tmp_path, capsys):
    (tmp_path / "readme.py").write_text(blocks(README, "python")[0])
    flow = start(runpy.run_path(str(tmp_path / "readme.py"), run_name="readme")["onboard"], "ada@example.com")
    flow.advance("71h")
    assert capsys.readouterr().out == "welcome to ada@example.com\n"
    flow.advance("1h")
    assert capsys.readouterr().out == "tips to ada@example.com\n"
