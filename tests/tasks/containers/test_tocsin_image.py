"""The image `tocsin:dev`, built as `make image` does, and a job of each kind on processes that run in it."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import sys
import threading
import zipfile
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from math import inf
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.docker import IMAGE, DockerEngine
from tests.support.manual import blocks
from tests.support.paths import APPS, ROOT
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.services import DOCKER, MMDEBSTRAP, search_path
from tocsin import __version__
from workflows.random_programs import differences

WORKFLOWS = """
import prices
from tocsin import activity, workflow

@activity
def price(item: str) -> int:
    return prices.CENTS[item]

@workflow
async def order(item: str) -> int:
    return await price(item)
"""
TASKS = """
import celery, tocsin_tasks
from tocsin.config.settings import load

app = celery.Celery(broker=load().broker_url)
tocsin_tasks.track(app)

@app.task
def close_day() -> None: ...
"""
# The first test also builds the image, for which two package managers download and install everything.
pytestmark = [pytest.mark.image, pytest.mark.timeout(2400)]


def _execute(engine: DockerEngine, *command: str | Path) -> str:
    env = {**os.environ, "DOCKER_HOST": engine.url, "PYTHON": sys.executable, "DOCKER_BUILDKIT": "0"}
    env["PATH"] = search_path(DOCKER, MMDEBSTRAP)
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def image(engine: DockerEngine) -> str:
    """The name of the built image."""
    _execute(engine, ROOT / "ops/offline/images.sh", "tocsin")
    return "tocsin:dev"


@pytest.fixture(scope="module")
def authority() -> Authority:
    """A company's certificate authority."""
    return Authority()


@pytest.fixture
def team_image(engine: DockerEngine, image: str, authority: Authority, tmp_path: Path) -> str:
    """An image with workflow code, a dependency and the authority, built with the manual's Dockerfile."""
    context = tmp_path / "context"
    (context / "shop").mkdir(parents=True)
    (context / "shop/workflows.py").write_text(WORKFLOWS)
    (context / "shop/tasks.py").write_text(TASKS)
    (context / "company.crt").write_text(authority.pem)
    with zipfile.ZipFile(context / "prices-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("prices.py", "CENTS = {'tea': 250}")
        wheel.writestr("prices-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: prices\nVersion: 1\n")
        wheel.writestr(
            "prices-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        )
        wheel.writestr("prices-1.dist-info/RECORD", "")
    (context / "requirements.txt").write_text("--no-index\n--find-links /index\nprices\n")
    _, code, trust = blocks(ROOT / "docs/operation/image.md", "dockerfile")
    code = code.replace("USER root\n", "USER root\nCOPY *.whl /index/\n")
    (context / "Dockerfile").write_text(code.replace("USER tocsin", f"{trust}USER tocsin"))
    _execute(engine, "docker", "build", "--network=none", "--tag=shop:1", context)
    return "shop:1"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def https_url(authority: Authority, tmp_path: Path) -> Iterator[str]:
    """The address of an HTTPS server with a certificate of the authority."""
    (tmp_path / "server.pem").write_text("".join(authority.issue("localhost")))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    with HTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"https://localhost:{server.server_port}/"
        server.shutdown()


class ImagePlatform(Platform):
    """Platform whose processes run in containers as in the Compose file: read-only and without capabilities."""

    def __init__(self, engine: DockerEngine, database_url: str, broker_url: str) -> None:
        super().__init__(database_url, broker_url)
        self.image = "tocsin:dev"
        self._engine = engine
        self._stack.callback(engine.remove_containers)

    def process(self, *arguments: str, **env: str) -> Process:
        return self.container("tocsin", *arguments, **env)

    def container(self, *command: str, **env: str) -> Process:
        """Start a command in a container of `image`."""
        socket = Path(self._engine.url.removeprefix("unix://"))
        options = ["--network=host", "--read-only", "--tmpfs=/tmp", "--cap-drop=ALL"]
        options += ["--user=7421:7421"]  # without a name, as the chart's user is in a team's own image
        options += [f"--volume={socket}:/run/docker.sock", f"--group-add={socket.stat().st_gid}"]
        options += [f"--env={name}={value}" for name, value in (self._env | env).items()]
        docker = [DOCKER.program("docker"), f"--host={self._engine.url}", "run", *options, self.image]
        process = Process([*docker, *command], name=" ".join(command))
        self._stack.callback(process.kill)
        return process

    def execute(self, name: str, task: dict[str, Any]) -> dict[str, Any]:
        """Create a job, run it once and return the ended run."""
        job = {"name": name, "task": task, "retryPolicy": {"maxAttempts": 1}}
        response = self.client.post("/jobs", json=job)
        assert response.status_code == 201, response.text
        return self.wait_for_end(self.trigger(response.json()["jobId"]))


def test_image_runs_tocsin_as_an_ordinary_user_and_lists_its_components(
    engine: DockerEngine, image: str
) -> None:
    def output(*command: str) -> str:
        return _execute(engine, "docker", "run", "--rm", "--network=none", image, *command)

    assert __version__ in output("tocsin", "--version")
    assert output("id", "-un").strip() == "tocsin"
    components = json.loads(output("cat", "/usr/share/sbom/tocsin.cdx.json"))["components"]
    assert {"tocsin", "celery", "libc6", "python", "libffi"} <= {
        component["name"] for component in components
    }
    pins = {line.partition(" ")[0] for line in (ROOT / "constraints.txt").read_text().splitlines()}
    packages = {f"{item['name']}=={item['version']}" for item in components if "pypi" in item["purl"]}
    assert {package.partition("==")[0] for package in packages - pins} == {"tocsin", "pip"}


def test_image_trusts_public_certificate_authorities(engine: DockerEngine, image: str) -> None:
    code = "import ssl; print(ssl.create_default_context().cert_store_stats()['x509_ca'])"
    assert int(_execute(engine, "docker", "run", "--rm", "--network=none", image, "python", "-c", code)) > 100


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_workflows_of_this_python_continue_in_the_image(engine: DockerEngine, image: str) -> None:
    docker = [
        str(DOCKER.program("docker")),
        f"--host={engine.url}",
        "run",
        "--rm",
        "--interactive",
        "--network=none",
    ]
    python = [*docker, f"--volume={APPS}:/apps:ro", "--workdir=/apps", image, "python"]
    assert differences(inf, 0, programs=100, python=python) == ({}, 100)


def test_settings_and_authorities_come_from_mounted_files(
    engine: DockerEngine, image: str, authority: Authority, tmp_path: Path
) -> None:
    (tmp_path / "url").write_text("postgresql://tocsin@db.invalid/jobs\n")
    (tmp_path / "ca.pem").write_text(authority.pem)
    tmp_path.chmod(0o755)
    options = ["--rm", "--network=none", f"--volume={tmp_path}:/run/secrets:ro"]
    options += ["--env=TOCSIN_DATABASE_URL_FILE=/run/secrets/url", "--env=SSL_CERT_FILE=/run/secrets/ca.pem"]
    code = (
        "import ssl; from tocsin.config.settings import load;"
        " print(load().database_url, ssl.create_default_context().get_ca_certs())"
    )
    output = _execute(engine, "docker", "run", *options, image, "python", "-c", code)
    assert "@db.invalid/jobs " in output
    assert "('commonName', 'authority')" in output


def test_job_of_each_kind_runs_in_the_image(
    engine: DockerEngine,
    team_image: str,
    https_url: str,
    new_database: Callable[..., str],
    rabbitmq_vhost: str,
) -> None:
    platform = ImagePlatform(engine, new_database(migrated=False), rabbitmq_vhost)
    migration = platform.process("db", "upgrade")
    assert migration.wait() == 0, migration.text()
    with platform:
        platform.node()
        platform.image = team_image
        api_url = str(platform.client.base_url)
        platform.worker(TOCSIN_DOCKER_URL="unix:///run/docker.sock", TOCSIN_API_URL=api_url)
        celery = "celery --app=shop.tasks worker --pool=solo --without-mingle --loglevel=INFO"
        platform.container(*celery.split()).wait_for_line(r"celery@\S+ ready")
        tasks: dict[str, dict[str, Any]] = {
            "http": {"url": https_url, "method": "GET"},
            "docker": {"image": IMAGE, "command": ["/bin/true"]},
            "workflow": {"name": "shop.workflows.order", "args": ["tea"]},
            "celery": {"name": "shop.tasks.close_day", "completion": "callback"},
        }
        for kind, task in tasks.items():
            run = platform.execute(kind, {kind: task})
            assert run["status"] == "succeeded", run

        address = https_url.replace("localhost", "127.0.0.1")  # not a name of the certificate
        run = platform.execute("mismatch", {"http": {"url": address, "method": "GET"}})
        assert (run["status"], "certificate" in json.dumps(run)) == ("failed", True), run
