"""One platform for all kinds of task; each kind adds the worker that it needs."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.e2e.conformance.http_target import http_target
from tests.e2e.conformance.kinds import KINDS, Kind, Work
from tests.support.paths import APPS
from tests.support.platform import Platform
from tests.tasks.containers.conftest import engine  # noqa: F401
from tests.tasks.kubernetes.conftest import kubernetes, worker_settings  # noqa: F401

POLICY = {
    "commands": {"teams": {"default": [{"pool": "default", "users": ["nobody"]}]}},
    "kubernetes": {"teams": {"default": [{"namespace": "billing"}]}},
}
MARKS = {
    "command": [pytest.mark.slow, pytest.mark.root],
    "docker": [pytest.mark.slow, pytest.mark.root],
    "kubernetes": [pytest.mark.long, pytest.mark.root],
}


@pytest.fixture(scope="module")
def platform(databases, template_database, new_broker, tmp_path_factory) -> Iterator[Platform]:
    policy = tmp_path_factory.mktemp("conformance") / "policy.json"
    policy.write_text(json.dumps(POLICY))
    name = databases.create(template=template_database)
    settings = {
        "TOCSIN_POLICY_FILE": str(policy),
        "TOCSIN_SECRET_KEY": "k" * 32,
        "TOCSIN_BODY_LIMIT": "32000000",
    }
    with new_broker() as broker, Platform(databases.server.url_of(name), broker, **settings) as running:
        running.node()
        running.worker(
            TOCSIN_API_PUBLIC_URL=str(running.client.base_url),
            TOCSIN_FUNCTIONS="script_tasks",
            TOCSIN_WORKFLOWS="script_tasks",
            PYTHONPATH=str(APPS),
        )
        yield running
    databases.drop(name)


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=MARKS.get(name, pytest.mark.slow)) for name in KINDS],
)
def kind(request, platform: Platform) -> Iterator[Kind]:
    name = request.param
    with ExitStack() as stack:
        if name == "celery":
            command = [
                sys.executable,
                *["-m", "celery", "-A", "script_tasks", "worker", "-c", "2", "--without-mingle"],
            ]
            stack.enter_context(platform.start(command, name="celery", cwd=APPS))
        elif name == "command":
            stack.enter_context(platform.process("worker", "--commands"))
        elif name == "docker":
            stack.enter_context(platform.worker(TOCSIN_DOCKER_URL=request.getfixturevalue("engine").url))
        elif name == "kubernetes":
            stack.enter_context(platform.worker(**worker_settings(request.getfixturevalue("kubernetes"))))
        yield Kind(name, platform, stack.enter_context(http_target()))


@pytest.fixture
def work() -> Iterator[Work]:
    with closing(Work()) as waiting:
        yield waiting
