"""One engine for all tests of this directory, and a platform whose workers use it."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.docker import IMAGE, DockerEngine
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.processes import Process


@pytest.fixture(scope="session")
def engine() -> Iterator[DockerEngine]:
    """A private Docker engine."""
    # Not pytest's directory: the path of a socket has to be short.
    with tempfile.TemporaryDirectory(prefix="dk-") as directory, DockerEngine(Path(directory)) as started:
        yield started


@pytest.fixture
def platform(database_url: str, private_broker: str, engine: DockerEngine) -> Iterator[Platform]:
    """A platform with the engine's address for its workers; its containers are gone afterwards."""
    env = {"TOCSIN_DOCKER_URL": engine.url, "TOCSIN_DOCKER_CLEAN": "1", "TOCSIN_DOCKER_LOOK": "1"}
    with Platform(database_url, private_broker, **env) as made:
        yield made
    engine.remove_containers()


@pytest.fixture
def docker_job(platform: Platform) -> Callable[..., str]:
    """Provide a function that creates a job from a shell script and returns its ID.

    Keywords that start with a lowercase letter go to the container.
    """

    def make(name: str, script: str, *, job: dict[str, Any] | None = None, **container: Any) -> str:
        task = {"docker": {"image": IMAGE, "command": ["/bin/sh", "-c", script], **container}}
        answer = platform.client.post("/jobs", json={"name": name, "task": task, **(job or {})})
        assert answer.status_code == 201, answer.text
        return str(answer.json()["jobId"])

    return make


@pytest.fixture
def worker(platform: Platform) -> Process:
    """Start one worker and the node that sends its runs."""
    platform.node()
    return platform.worker()


@pytest.fixture
def flood(platform: Platform, docker_job: Callable[..., str], engine: DockerEngine) -> Callable[..., str]:
    """Provide a function that runs a container, which prints a line, much output and a last line; it returns the run's ID.

    On a slow machine the engine loses both ends: it rotates the first line away before the worker has read it, and stops
    logging ten seconds after the exit. The container therefore waits after each of these lines until it has arrived.
    """

    def run(name: str, first_line: str, script: str, last_line: str) -> str:
        wait = "until [ $go ]; do sleep 0.1; done; go="
        steps = ("trap 'go=1' USR1", f"echo {first_line}", wait, script, f"echo {last_line}", wait)
        run_id = platform.trigger(docker_job(name, "; ".join(steps), job={"timeout": "10m"}))
        container = f"tocsin-{run_id}"
        with engine.client() as client:
            platform.wait(lambda: platform.client.get(f"/runs/{run_id}/logs").json()["items"])
            client.kill(container, "SIGUSR1")
            eventually(lambda: client.logs(container, tail=1) == f"{last_line}\n".encode())
            client.kill(container, "SIGUSR1")
        return run_id

    return run
