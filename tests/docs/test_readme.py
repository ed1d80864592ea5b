"""The examples of the README work exactly as they stand."""

from __future__ import annotations

import os
import runpy
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from redis import Redis

from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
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


@pytest.mark.integration
@pytest.mark.slow
def test_beat_example_sends_a_task_from_an_empty_database(tmp_path):
    (tmp_path / "proj.py").write_text(PROJECT)
    script = blocks(README, "console")[0].replace("$ ", "")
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
