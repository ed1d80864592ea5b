"""Worker behaviour with differing engines: renewed logins, missing limits, Podman."""

from __future__ import annotations

import asyncio
import base64
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.support.patience import PATIENCE
from tocsin.errors import InvalidError
from tocsin.model.tasks.docker_task import DockerTask
from tocsin_tasks.containers import spec
from tocsin_tasks.containers.engine import Engine
from tocsin_tasks.containers.images import Images, MissingImageError, PullError
from tocsin_tasks.containers.watch import Watch

REGISTRY = "registry.example"


class FakeEngine:
    """An engine that has no image, and refuses each pull with `refusal`; `logins` are those that it was sent."""

    def __init__(self) -> None:
        self.info: dict[str, Any] = {"ID": "x", "NCPU": 2}
        self.version: dict[str, Any] = {
            "ApiVersion": "1.44",
            "MinAPIVersion": "1.24",
            "Components": [{"Name": "Engine"}],
        }
        self.refusal = "denied"
        self.stream: dict[str, Any] | None = None  # the only message of a pull, or of the events
        self.logins: list[dict[str, str]] = []
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self.server.daemon_threads = True
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.url = f"tcp://127.0.0.1:{self.server.server_port}"

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        fake = self

        class Handler(BaseHTTPRequestHandler):
            def log_message(self, format: str, *args: Any) -> None:
                pass

            def answer(self, status: int, value: Any) -> None:
                body = json.dumps(value).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def send_stream(self) -> None:
                body = json.dumps(fake.stream).encode()
                head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
                self.wfile.write(b"%s%x\r\n%s\r\n0\r\n\r\n" % (head, len(body), body))

            def do_GET(self) -> None:
                if "/events" in self.path:
                    return self.send_stream()
                if "/containers/json" in self.path:
                    return self.answer(200, [{"Id": "c1", "State": "running"}])
                name = self.path.rpartition("/")[2]
                known = {"info": fake.info, "version": fake.version}
                return self.answer(
                    200 if name in known else 404, known.get(name, {"message": "No such image"})
                )

            def do_POST(self) -> None:
                login = self.headers.get("X-Registry-Auth", "e30=")
                fake.logins.append(json.loads(base64.urlsafe_b64decode(login)))
                return self.send_stream() if fake.stream else self.answer(500, {"message": fake.refusal})

        return Handler


@pytest.fixture
def fake() -> Iterator[FakeEngine]:
    made = FakeEngine()
    yield made
    made.server.shutdown()
    made.server.server_close()


@pytest.fixture
def engine(fake: FakeEngine) -> Iterator[Engine]:
    made = Engine(fake.url, threads=1)
    yield made
    made.close()


def pull(engine: Engine, image: str = f"{REGISTRY}/app:1", **more: Any) -> None:
    task = DockerTask.model_validate({"image": image, "pull": "always", **more})
    asyncio.run(Images(engine).get(task, {"key": "hunter2"}))


def test_renewed_registry_login_is_used_without_a_restart(
    fake: FakeEngine, engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    engine.open()
    for password in ("monday", "tuesday"):
        text = base64.b64encode(f"aws:{password}".encode()).decode()
        (tmp_path / "config.json").write_text(json.dumps({"auths": {REGISTRY: {"auth": text}}}))
        with pytest.raises(MissingImageError):
            pull(engine)
    assert [login["password"] for login in fake.logins] == ["monday", "tuesday"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refusal", "error"),
    [
        ("manifest unknown", MissingImageError),
        (
            "unknown: unexpected status from HEAD request to https://registry.example/v2/: 403 Forbidden",
            MissingImageError,
        ),
        ("denied: requested access to the resource is denied", MissingImageError),
        ("denied: Your authorization token has expired. Reauthenticate and try again.", PullError),
        ("error parsing HTTP 404 response body: invalid character 'p': \"404 page not found\"", PullError),
    ],
)
def test_refusal_that_passes_is_tried_again(
    fake: FakeEngine, engine: Engine, refusal: str, error: type[Exception]
) -> None:
    engine.open()
    fake.refusal = refusal
    with pytest.raises(error):
        pull(engine)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("image", "server"), [(f"{REGISTRY}/app:1", REGISTRY), ("team/app", "https://index.docker.io/v1/")]
)
def test_task_s_login_names_its_registry(fake: FakeEngine, engine: Engine, image: str, server: str) -> None:
    engine.open()
    with pytest.raises(MissingImageError):
        pull(engine, image, registryAuth={"username": "u", "password": "${secret:key}"})
    assert fake.logins == [{"username": "u", "password": "hunter2", "serveraddress": server}]


def test_podman_is_refused(fake: FakeEngine, engine: Engine) -> None:
    fake.version["Components"] = [{"Name": "Podman Engine"}, {"Name": "Conmon"}]
    with pytest.raises(InvalidError) as refused:
        engine.open()
    assert "Podman" in refused.value.problems[0].detail


@pytest.mark.slow
@pytest.mark.parametrize(
    ("info", "cpus", "limit"),
    [
        ({"NCPU": 2}, 0.5, 500_000_000),
        ({"NCPU": 2}, 4, 2_000_000_000),
        ({"NCPU": 2, "CpuCfsQuota": False}, 1, None),
    ],
)
def test_processors_are_limited_as_far_as_the_engine_can(
    fake: FakeEngine, engine: Engine, info: dict[str, Any], cpus: float, limit: int | None
) -> None:
    fake.info |= info
    engine.open()
    task = DockerTask.model_validate({"image": "x", "cpus": cpus})
    assert spec.host_config(task, {}, engine.cpus)["nano_cpus"] == limit


def test_failure_in_the_middle_of_a_pull_needs_no_deprecated_field(fake: FakeEngine, engine: Engine) -> None:
    engine.open()
    fake.stream = {"errorDetail": {"message": "unexpected EOF"}}
    with pytest.raises(PullError, match="unexpected EOF"):
        pull(engine)


def test_event_of_docker_29_wakes_the_attempt(fake: FakeEngine, engine: Engine) -> None:
    engine.open()
    fake.stream = {
        "Type": "container",
        "Action": "die",
        "Actor": {"ID": "c1", "Attributes": {"exitCode": "0"}},
    }

    async def main() -> bool:
        watch = Watch(engine, look=3600, on_change=lambda _: None)
        ended = watch.expect("c1")
        watching = asyncio.create_task(watch.watch_forever())
        try:
            return await asyncio.wait_for(ended.wait(), PATIENCE)
        finally:
            watching.cancel()

    assert asyncio.run(main())
