"""Secrets in containers: as files in memory, or as environment; masked in what the container prints."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator

import pytest

from tests.support.docker import DockerEngine
from tests.support.platform import Platform
from tests.support.processes import Process

VALUE = "s3cr&t/of the container"
Make = Callable[..., str]


@pytest.fixture
def platform(database_url: str, private_broker: str, engine: DockerEngine) -> Iterator[Platform]:
    """Provide this directory's usual platform, plus a key and a secret."""
    env = {"TOCSIN_DOCKER_URL": engine.url, "TOCSIN_SECRET_KEY": "k" * 32}
    with Platform(database_url, private_broker, **env) as made:
        assert made.client.put("/secrets/db", json={"value": VALUE}).status_code == 200
        yield made
    engine.remove_containers()


@pytest.mark.slow
def test_files_are_in_memory_only_and_for_the_container_s_group_only(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    script = (
        "cat /run/secrets/pass; echo; cat /run/secrets/rc; echo; ls -ln /run/secrets; head -50 /proc/mounts;"
        " echo x > /run/secrets/new || echo read-only; sleep 4; exit 3"
    )
    files = {"pass": "${secret:db}", "rc": "host:app:${secret:db}"}
    run_id = platform.trigger(
        docker_job(
            "files", script, job={"retryPolicy": {"maxAttempts": 1}}, secretFiles=files, user="1000:1000"
        )
    )
    platform.wait(lambda: [c for c in engine.containers(label="tocsin.run") if c["State"] == "running"])
    # The secret must not appear in the engine's directory, except in the in-memory volumes mounted there.
    search = ["grep", "-rlF", "--exclude-dir=volumes", VALUE, str(engine.directory / "data")]
    assert subprocess.run(search, capture_output=True, text=True, check=False).stdout == ""
    run = platform.wait_for_end(run_id)
    lines = run["output"]["text"].splitlines()
    assert (run["reason"], {"***", "host:app:***"} <= set(lines)) == ("exit_code", True), run
    assert [line.split()[:4] for line in lines if line.endswith((" pass", " rc"))] == [
        ["-r--r-----", "1", "0", "1000"]
    ] * 2
    assert [line.split()[2] for line in lines if " /run/secrets " in line] == ["tmpfs"]
    assert "read-only" in lines
    assert engine.containers() == []
    client = engine.client()
    assert client.volumes()["Volumes"] in (None, [])
    client.close()


@pytest.mark.slow
def test_secrets_are_environment_variables_on_request(
    platform: Platform, worker: Process, docker_job: Make
) -> None:
    script = 'test "$PASS" = "s3cr&t/of the container" && echo "it is $PASS"'
    run = platform.wait_for_end(platform.trigger(docker_job("env", script, env={"PASS": "${secret:db}"})))
    assert (run["status"], run["output"]["text"]) == ("succeeded", "it is ***\n"), run
