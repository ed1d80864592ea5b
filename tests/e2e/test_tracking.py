"""Runs of the kind celery tracked to their end, with the team's own app and its own `celery worker`."""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import Any
from uuid import NAMESPACE_URL, uuid5

import pytest
from celery import Celery

from tests.support.platform import Platform
from tests.support.processes import Process, team_worker

PROJECT = """
    import os, signal
    from celery import Celery
    import monitors, tocsin_tasks
    monitors.switch_on()
    app = Celery("team", broker=os.environ["TEAM_BROKER"])
    app.conf.update(task_default_queue="team-work", broker_connection_retry_on_startup=True)
    {line}

    @app.task(name="team.ok")
    def ok():
        return 1

    @app.task(name="team.replaced", bind=True)
    def replaced(self):
        raise self.replace(bad.si())

    @app.task(name="team.bad")
    def bad():
        raise LookupError("no such account")

    @app.task(name="team.again", bind=True, max_retries=3)
    def again(self):
        if self.request.retries < 2:
            raise self.retry(countdown=0)
        print(f"retried {self.request.retries}", flush=True)

    @app.task(name="team.long")
    def long():
        print("long begun", flush=True)
        signal.pause()

    @app.task(name="team.dies")
    def dies():
        os.kill(os.getpid(), signal.SIGSEGV)
"""


def team(place: Path, broker: str, line: str) -> Process:
    (place / "team.py").write_text(textwrap.dedent(PROJECT).replace("{line}", line))
    return team_worker(place, broker)


@pytest.fixture
def scene(platform: Platform, request: pytest.FixtureRequest) -> Platform:
    platform.node()
    task_id = getattr(request, "param", "run")
    platform.worker(TOCSIN_API_PUBLIC_URL=str(platform.client.base_url), TOCSIN_CELERY_TASK_ID=task_id)
    return platform


def start(platform: Platform, task: str, **more: Any) -> str:
    name = task.replace(".", "-") + str(len(more))
    options = {"queue": "team-work", "completion": "callback", **more.pop("celery", {})}
    body = {"retryPolicy": {"maxAttempts": 1}, **more}
    platform.create(name, "http://unused.example/", task={"celery": {"name": task, **options}}, **body)
    return platform.trigger(f"name:{name}")


@pytest.mark.parametrize("scene", ["uuid"], indirect=True)
def test_end_of_the_task_is_the_end_of_the_run(scene: Platform, private_broker: str, tmp_path: Path) -> None:
    with team(tmp_path, private_broker, "tocsin_tasks.track(app)") as worker:
        worker.wait_for_line("ready")
        runs = [start(scene, f"team.{name}") for name in ("ok", "bad", "again", "dies", "replaced")]
        ended = [scene.wait_for_end(run) for run in runs]
        assert [run["status"] for run in ended] == ["succeeded", "failed", "succeeded", "failed", "failed"]
        assert [run["reason"] for run in ended] == [None, "reported", None, "reported", "reported"]
        assert ended[1]["error"] == ended[4]["error"] == "LookupError: no such account"
        assert "WorkerLostError" in ended[3]["error"]
        worker.wait_for_line("retried 2")
        long = start(scene, "team.long")
        worker.wait_for_line("long begun")
        assert scene.run(long)["status"] == "running"
        with Celery("client", broker=private_broker, set_as_current=False) as client:
            client.control.revoke(str(uuid5(NAMESPACE_URL, long)), terminate=True)
            revoked = scene.wait_for_end(long)
        assert (revoked["status"], revoked["error"]) == ("failed", "the task was revoked")


@pytest.mark.slow
def test_without_the_line_a_tracked_run_times_out_and_another_succeeds_at_the_broker(
    scene: Platform, private_broker: str, tmp_path: Path
) -> None:
    with team(tmp_path, private_broker, "") as worker:
        worker.wait_for_line("ready")
        silent = start(scene, "team.ok", timeout="2s")
        plain = start(scene, "team.bad", celery={"completion": "broker"})
        assert scene.wait_for_end(plain)["status"] == "succeeded"
        ended = scene.wait_for_end(silent)
        assert (ended["status"], ended["reason"]) == ("failed", "timeout")
