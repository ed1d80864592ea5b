"""Containers outlive their workers and are never duplicated.

A killed worker's containers are adopted or run again; a draining worker's are resumed by another worker.
"""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.docker import DockerEngine
from tests.support.patience import PATIENCE
from tests.support.platform import Platform

Make = Callable[..., str]
# The script runs until it receives a signal, so it lasts as long as the test needs, even on a slow machine.
SCRIPT = "trap 'exit 0' TERM; trap 'echo done; exit 0' USR1; while :; do sleep 0.2; done"
MANY = 20


def running(engine: DockerEngine) -> list[str]:
    """Return the run of each running container; a run appears twice only if it was duplicated."""
    return [item["Labels"]["tocsin.run"] for item in engine.containers(label="tocsin.run", status="running")]


def finish(engine: DockerEngine) -> None:
    """Signal the containers of all runs to exit."""
    client = engine.client()
    for item in client.containers(filters={"label": "tocsin.run"}):
        client.kill(item["Id"], "USR1")
    client.close()


@pytest.mark.slow
def test_killed_worker_s_containers_are_adopted(
    platform: Platform, docker_job: Make, engine: DockerEngine
) -> None:
    platform.node()
    first = platform.worker()
    job = docker_job("adopt", SCRIPT, memory="8Mi")
    runs = [platform.trigger(job) for _ in range(MANY)]
    platform.wait(lambda: len(running(engine)) == MANY)
    containers = {item["Labels"]["tocsin.run"]: item["Id"] for item in engine.containers(label="tocsin.run")}
    os.kill(first.pid, signal.SIGKILL)
    second = platform.worker()
    second.wait_for_line("container_adopted", skip=MANY - 1)
    assert max(Counter(running(engine)).values(), default=1) == 1
    left = {item["Labels"]["tocsin.run"]: item["Id"] for item in engine.containers(label="tocsin.run")}
    assert left.items() == containers.items(), "a container was made anew though the old one was there"
    finish(engine)
    for run_id in runs:
        run = platform.wait_for_end(run_id)
        assert (run["status"], run["attempt"]) == ("succeeded", 2), run
        assert run["output"]["text"] == "done\n"
    platform.wait(lambda: not engine.containers(label="tocsin.run"))


@pytest.mark.gate
@pytest.mark.long
def test_draining_worker_hands_its_containers_over(
    platform: Platform, docker_job: Make, engine: DockerEngine
) -> None:
    platform.node()
    first = platform.worker()
    run_id = platform.trigger(docker_job("over", SCRIPT))
    platform.wait(lambda: running(engine))
    os.kill(first.pid, signal.SIGTERM)
    second = platform.worker()
    second.wait_for_line("container_adopted")
    assert first.wait(PATIENCE) == 0
    finish(engine)
    run = platform.wait_for_end(run_id)
    assert (run["status"], run["attempt"], run["output"]["text"]) == ("succeeded", 1, "done\n"), run


@pytest.mark.slow
def test_janitor_removes_leftovers(platform: Platform, docker_job: Make, engine: DockerEngine) -> None:
    """A run that is cancelled while no worker has it leaves a container, until there is a worker again."""
    platform.node()
    first = platform.worker()
    run_id = platform.trigger(docker_job("left", "sleep 600", job={"retryPolicy": {"maxAttempts": 1}}))
    platform.wait(lambda: running(engine))
    os.kill(first.pid, signal.SIGKILL)
    assert platform.wait_for_end(run_id)["reason"] == "lease_expired"
    assert running(engine) == [run_id]
    platform.worker()
    platform.wait(lambda: not engine.containers(label="tocsin.run"))


@pytest.mark.long
def test_many_containers_take_few_threads(platform: Platform, docker_job: Make, engine: DockerEngine) -> None:
    platform.node()
    worker = platform.worker()
    job = docker_job("many", SCRIPT, memory="8Mi", stopGrace="10s")
    runs = [platform.trigger(job) for _ in range(MANY)]
    platform.wait(lambda: len(running(engine)) == MANY)
    assert len(list(Path(f"/proc/{worker.pid}/task").iterdir())) < 40
    for run_id in runs:
        platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
    assert {platform.wait_for_end(run_id)["status"] for run_id in runs} == {"cancelled"}
