"""tocsin's workers behave like Celery's: start, broker restart, both kinds of shutdown, redelivery."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from pytest_celery import CeleryTestSetup

from tests.support.patience import PATIENCE, eventually
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher

pytestmark = pytest.mark.slow


Publish = Callable[..., None]


@pytest.fixture
def publish(celery_setup: CeleryTestSetup) -> Publish:
    return publisher(celery_setup.broker.config()["url"])


def test_worker_starts_responds_and_executes(
    celery_setup: CeleryTestSetup, publish: Publish, table: Table, receiver: Receiver
) -> None:
    (answer,) = celery_setup.app.control.ping(timeout=PATIENCE, limit=1)
    assert list(answer.values()) == [{"ok": "pong"}]
    key = table.run(table.job(f"{receiver.url}/ok"))
    publish(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"


@pytest.mark.long
def test_worker_outlives_a_restart_of_its_broker(
    celery_setup: CeleryTestSetup, publish: Publish, table: Table, receiver: Receiver
) -> None:
    before, after = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    publish(before)
    receiver.wait_for()
    celery_setup.broker.restart()
    publisher(celery_setup.broker.config()["url"])(after)
    receiver.release()
    assert [table.wait(receiver, key, "succeeded", "failed") for key in (before, after)] == ["succeeded"] * 2
    assert [request.key for request in receiver.requests(lambda request: bool(request.key))] == [
        str(before),
        str(after),
    ]
    assert celery_setup.worker.container.process.running


def test_warm_shutdown_lets_the_run_end(
    celery_setup: CeleryTestSetup, publish: Publish, table: Table, receiver: Receiver
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    publish(key)
    receiver.wait_for()
    worker = celery_setup.worker
    worker.kill("SIGTERM")
    worker.container.process.wait_for_line("worker_draining runs=1")
    receiver.release()
    assert worker.container.process.wait() == 0
    assert table.read(key) == "succeeded"
    assert "given up" not in worker.logs()


def test_cold_shutdown_leaves_the_run_to_another_worker(
    celery_setup: CeleryTestSetup, command: str, publish: Publish, table: Table, receiver: Receiver
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold", retryPolicy={"maxAttempts": 2}))
    publish(key)
    receiver.wait_for()
    first, second = celery_setup.worker_cluster
    first.kill("SIGTERM")
    first.container.process.wait_for_line("worker_draining runs=1")
    first.kill("SIGTERM" if command == "tocsin" else "SIGQUIT")
    first.container.process.wait()
    assert table.read(key, "status, reason") == ("scheduled", "lease_expired")
    second.restart()
    for run, attempt in table.send_due([key]):
        publish(run, attempt)
    receiver.release()
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert table.read(key, "attempt") == 2


@pytest.mark.long
def test_waiting_run_goes_to_another_worker(
    celery_setup: CeleryTestSetup, publish: Publish, table: Table, receiver: Receiver
) -> None:
    """The first worker's only slot is taken, so it has put the second run aside when it dies."""
    held, waiting = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    publish(held)
    receiver.wait_for()
    publish(waiting)
    eventually(lambda: table.conn.execute("SELECT FROM overflow").rowcount)
    first, second = celery_setup.worker_cluster
    first.kill()
    assert table.read(waiting) == "queued"
    second.restart()
    assert table.wait(receiver, waiting, "succeeded", "failed") == "succeeded"
    assert table.read(waiting, "attempt") == 1, "nobody had begun it"
    assert len(receiver.requests(lambda request: request.key == str(waiting))) == 1
