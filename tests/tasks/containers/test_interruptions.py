"""A container ended by an engine shutdown has not succeeded, whatever its exit code; the run is retried."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.docker import DockerEngine
from tests.support.platform import Platform
from tests.support.processes import Process

Make = Callable[..., str]
POLITE = "trap 'exit 0' TERM; echo begun; while :; do sleep 0.1; done"


@pytest.fixture
def engine() -> Iterator[DockerEngine]:
    """Provide a separate engine, because the test stops it."""
    with DockerEngine(Path(tempfile.mkdtemp(prefix="dk-"))) as made:
        yield made


@pytest.mark.ci_cases("restart")
@pytest.mark.slow
@pytest.mark.parametrize("stop", [DockerEngine.restart, DockerEngine.lose_power])
def test_stopped_engine_does_not_count_as_success(
    platform: Platform,
    worker: Process,
    docker_job: Make,
    engine: DockerEngine,
    stop: Callable[[DockerEngine], None],
) -> None:
    run_id = platform.trigger(docker_job("polite", POLITE, job={"retryPolicy": {"maxAttempts": 1}}))
    platform.wait(lambda: engine.containers(label="tocsin.run", status="running"))
    stop(engine)
    run = platform.wait_for_end(run_id)
    assert (run["status"], run["reason"]) == ("failed", "engine"), run
    assert "was stopped while the container ran" in run["error"]
    after = platform.wait_for_end(platform.trigger(docker_job("after", "echo done")))
    assert (after["status"], after["output"]["text"]) == ("succeeded", "done\n"), after
