"""Images from a password-protected registry; the job's password comes from a secret."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.docker import IMAGE, DockerEngine
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.registry import PASSWORD, USER, registry

Make = Callable[..., str]
ONCE = {"retryPolicy": {"maxAttempts": 1}}


@pytest.fixture
def platform(database_url: str, private_broker: str, engine: DockerEngine) -> Iterator[Platform]:
    """Provide this directory's usual platform, plus a key and a secret."""
    env = {"TOCSIN_DOCKER_URL": engine.url, "TOCSIN_SECRET_KEY": "k" * 32}
    with Platform(database_url, private_broker, **env) as made:
        for name, value in (("registry", PASSWORD), ("wrong", "not the password")):
            assert made.client.put(f"/secrets/{name}", json={"value": value}).status_code == 200
        yield made
    engine.remove_containers()


@pytest.fixture
def image(engine: DockerEngine, tmp_path: Path) -> Iterator[str]:
    """An image that is in the registry and not on the engine."""
    with registry(tmp_path) as address:
        client = engine.client()
        name = f"{address}/billing/close"
        login = {"username": USER, "password": PASSWORD}
        client.tag(IMAGE, name, "1")
        pushed = client.push(name, tag="1", auth_config=login)
        assert "digest" in pushed, pushed
        client.remove_image(f"{name}:1")
        yield f"{name}:1"
        client.close()


@pytest.mark.slow
def test_job_s_credentials_and_its_pull_policy_decide(
    platform: Platform, worker: Process, docker_job: Make, image: str, engine: DockerEngine
) -> None:
    def end(name: str, pull: str, secret: str | None = None) -> tuple[str, str | None]:
        login = {"registryAuth": {"username": USER, "password": f"${{secret:{secret}}}"}} if secret else {}
        run = platform.wait_for_end(
            platform.trigger(docker_job(name, "true", job=ONCE, image=image, pull=pull, **login))
        )
        assert PASSWORD not in str(run)
        return run["status"], run["reason"]

    assert end("nobody", "missing") == ("failed", "image_missing")
    assert end("wrong", "missing", "wrong") == ("failed", "image_missing")
    assert end("never", "never", "registry") == ("failed", "image_missing")
    assert end("right", "missing", "registry") == ("succeeded", None)
    assert end("there", "never") == ("succeeded", None)
    assert end("always", "always", "wrong") == ("failed", "image_missing")
    assert end("again", "always", "registry") == ("succeeded", None)
