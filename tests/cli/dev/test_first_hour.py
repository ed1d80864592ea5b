"""What a new user sees on a dev server."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import redis

from tests.cli.dev.dev_process import Dev
from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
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


@pytest.mark.gate
@pytest.mark.long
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


@pytest.mark.gate
@pytest.mark.long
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


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (("onboarding.onboard",), "add its module to TOCSIN_WORKFLOWS"),
        (("a.b", "--pool", "gpu"), "Start a worker"),
    ],
)
def test_start_says_that_no_worker_has_the_workflow(
    dev: Dev, arguments: tuple[str, ...], advice: str
) -> None:
    started = dev.cli("workflow", "start", *arguments, "-o", "name")
    watched = dev.cli("run", "watch", started.out.strip(), "--timeout", "4s")
    dev.cli("workflow", "terminate", started.out.strip(), "--yes")
    assert (started.code, started.err.count(advice), watched.err.count(advice)) == (0, 1, 1)
    assert "failed" not in watched.err


def test_start_of_a_known_workflow_gives_no_warning(dev: Dev) -> None:
    started = dev.cli("workflow", "start", "sample_workflows.approval", "contract")
    assert (started.code, len(started.err.splitlines())) == (0, 1)


@pytest.mark.slow
def test_waiting_for_a_job_says_that_no_worker_has_its_function(dev: Dev, tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("name: unknown-function\ntask: {function: {name: reports.daily}}\n")
    assert dev.cli("apply", "--yes", str(tmp_path / "job.yaml")).code == 0
    assert "TOCSIN_FUNCTIONS" in dev.cli("job", "run", "unknown-function", "--wait", "--timeout", "5s").err


@pytest.mark.parametrize(
    ("database", "command"), [("", "tocsin dev"), ("postgresql://db/tocsin", "tocsin api")]
)
def test_unreachable_server_names_the_command_that_starts_it(database: str, command: str) -> None:
    url = f"http://127.0.0.1:{reserve_port()}"
    assert f"`{command}`" in tocsin("job", "list", TOCSIN_API_URL=url, TOCSIN_DATABASE_URL=database)[2]
