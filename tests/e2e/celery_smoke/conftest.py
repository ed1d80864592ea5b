"""pytest-celery's own fixtures, with local processes: a RabbitMQ that a test may restart, and tocsin's workers."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from uuid import uuid4

import pytest
from pytest_celery import CeleryBrokerCluster, CeleryTestBroker, CeleryTestWorker, CeleryWorkerCluster

from tests.e2e.celery_smoke.local import Local
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode

COMMANDS = {
    "tocsin": ["-m", "tocsin_tasks"],
    "celery": ["-m", "celery", "-A", "tocsin_tasks", "worker", "-l", "INFO", "-n"],
}


@pytest.fixture(scope="module")
def rabbitmq_of_its_own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitNode]:
    with RabbitNode(tmp_path_factory.mktemp("rabbitmq-smoke")) as node:
        yield node


@pytest.fixture
def celery_broker_cluster(rabbitmq_of_its_own: RabbitNode) -> Iterator[CeleryBrokerCluster]:
    """Provide one broker, with a separate virtual host for the test."""
    node, vhost = rabbitmq_of_its_own, f"smoke-{uuid4().hex[:12]}"
    broker = Local("rabbitmq", lambda: node.start().process, running=node.process, url=node.add_vhost(vhost))
    yield CeleryBrokerCluster(CeleryTestBroker(broker))
    node.delete_vhost(vhost)


@pytest.fixture
def celery_backend_cluster() -> None:
    """Use no result backend: results are stored in Postgres."""


@pytest.fixture(params=COMMANDS)
def command(request: pytest.FixtureRequest) -> str:
    """Select the command that starts the workers: tocsin's or Celery's."""
    return str(request.param)


@pytest.fixture
def celery_worker_cluster(
    command: str, celery_broker_cluster: CeleryBrokerCluster, database_url: str
) -> Iterator[CeleryWorkerCluster]:
    """Two workers with one slot each; the second one is not started."""
    env = {
        "TOCSIN_DATABASE_URL": database_url,
        "TOCSIN_BROKER_URL": celery_broker_cluster[0].config()["url"],
        "TOCSIN_WORKER_SLOTS": "1",
        "TOCSIN_MESSAGE_HOLD": "600",
        "TOCSIN_DRAIN_TIMEOUT": "600",
    }

    def worker(name: str) -> CeleryTestWorker:
        def start() -> Process:
            arguments = COMMANDS[command] + ([f"{name}@%h"] if command == "celery" else [])
            process = Process([sys.executable, *arguments], env=env, name=name)
            process.wait_for_line(r"worker_ready| ready\b")
            return process

        return CeleryTestWorker(Local(name, start), app=None)

    cluster = CeleryWorkerCluster(worker("first"), worker("second"))
    assert cluster[0].ready()
    yield cluster
    for node in cluster:
        node.teardown()
