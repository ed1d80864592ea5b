"""What a new user sees on a dev server."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import redis

from tests.cli.dev.dev_process import Dev
from tests.support.patience import PATIENCE, eventually
from tocsin.embedded import EmbeddedBroker

pytestmark = pytest.mark.integration

APP = """
from celery import Celery

app = Celery("proj", broker={broker!r})
app.conf.beat_schedule = {{"tick": {{"task": "proj.tick", "schedule": 1}}}}
"""


@pytest.mark.slow
def test_celery_app_needs_one_command(tmp_path: Path) -> None:
    with EmbeddedBroker() as broker, redis.Redis.from_url(broker.url) as queues:
        (tmp_path / "proj.py").write_text(APP.format(broker=broker.url))
        with Dev(tmp_path, ("-A", "proj")) as dev:
            _, message = queues.blpop(["celery"], PATIENCE)
            jobs, processes = dev.json("job", "list"), dev.processes()
            log = dev.process.text("stderr")
        dev.assert_gone(processes)
    assert b"proj.tick" in message
    assert sorted(job["name"] for job in jobs) == ["beat.celery.backend_cleanup", "beat.tick"]
    assert log == ""


@pytest.mark.slow
def test_every_command_shows_a_run_in_the_zone_of_its_job(dev: Dev) -> None:
    target = re.findall(r"Target +(\S+)", dev.process.text("stdout"))[0]
    schedule = ("--cron", "0 4 1 1 *", "--tz", "Asia/Tokyo")
    dev.cli("job", "create", "tokyo", *schedule, "--url", f"{target}/nothing")
    run_id = dev.cli("job", "run", "tokyo", "--wait", "-o", "name").out.strip()
    for command in ("run list", "run list tokyo", "run list --reason http_status", "failure list"):
        (row,) = (line for line in dev.cli(*command.split()).out.splitlines() if run_id in line)
        assert set(re.findall(r"JST|UTC", row)) == {"JST"}, command
    for command in ("failure summary --job tokyo", "status"):
        (row,) = (
            line for line in dev.cli(*command.split()).out.splitlines() if "404" in line and " ago " in line
        )
        assert set(re.findall(r"JST|UTC", row)) == {"JST"}, command


@pytest.mark.slow
def test_every_command_shows_a_workflow_in_the_zone_of_its_job(dev: Dev, tmp_path: Path) -> None:
    (tmp_path / "osaka.yaml").write_text(
        "name: osaka\nschedule: {cron: 0 4 1 1 *, timeZone: Asia/Tokyo}\n"
        "task: {workflow: {name: sample_workflows.approval, args: [contract]}}\n"
    )
    assert dev.cli("apply", "--yes", str(tmp_path / "osaka.yaml")).code == 0
    run_id = dev.cli("job", "run", "osaka", "-o", "name").out.strip()
    eventually(lambda: dev.json("workflow", "timeline", run_id))
    for command in (f"get {run_id}", f"timeline {run_id}", "list --function sample_workflows.approval"):
        assert set(re.findall(r"JST|UTC", dev.cli("workflow", *command.split()).out)) == {"JST"}, command


@pytest.mark.slow
def test_history_shows_arguments_as_they_were_typed(dev: Dev) -> None:
    dev.cli("workflow", "start", "sample_workflows.order", "true", "1.10", "--id", "typed")
    assert (
        "[true, 1.10]"
        in eventually(lambda: re.findall("started .*", dev.cli("workflow", "history", "typed").out))[0]
    )
