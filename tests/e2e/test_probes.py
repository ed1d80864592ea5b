"""`/readyz` suits a load balancer, and `/livez` reports each thread that has failed."""

from __future__ import annotations

import signal
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from starlette.testclient import TestClient

from beatshard.celery_beat.scheduler import _check_schema
from beatshard.services.retention import Retention
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tocsin.config.settings import Settings
from tocsin.store.schema import days, revisions
from tocsin.store.shards import connect
from tocsin.telemetry import liveness
from tocsin_api import dispatch
from tocsin_api.app import create_app
from tocsin_tasks.worker import log_ready, readiness_problems

NODE_WITH_BROKEN_PUBLISHER = """
from beatshard.publishing.publisher import ThreadedPublisher
from tocsin_cli.main import run
ThreadedPublisher._run = lambda self: 1 / 0
run(["beat"])
"""
FLOWS = """
import asyncio, sys
from tocsin import activity, workflow

async def leave():
    sys.exit(1)

@activity
async def end_thread() -> None:
    await asyncio.create_task(leave())

@workflow
async def fatal() -> None:
    await end_thread()
"""


@pytest.mark.parametrize(("distance", "status"), [(1, 200), (-1, 503)])
def test_api_is_ready_with_a_newer_schema_only(database_url: str, distance: int, status: int) -> None:
    settings = Settings(database_url=database_url)
    with connect(database_url) as conn:
        conn.execute(
            "UPDATE alembic_version SET version_num = %s", (f"{int(revisions.head()) + distance:04}",)
        )
    with TestClient(create_app(settings)) as http:
        assert http.get("/readyz").status_code == status
    if status == 200:
        _check_schema(settings)  # celery beat starts as well


@pytest.mark.slow
def test_hanging_shard_does_not_hold_up_readiness(sharded: str, shard_urls: list[str]) -> None:
    with TestClient(create_app(Settings(database_url=sharded))) as http, connect(shard_urls[0]) as conn:
        with conn.transaction():
            conn.execute("LOCK alembic_version")
            response = http.get("/readyz")
        assert response.status_code == 200
        assert response.json()["problems"] == ["shard 0-511 has not responded within 2 s"]


def test_thread_without_progress_is_reported_unless_it_may_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    step = threading.Barrier(2, timeout=PATIENCE)

    def work() -> None:
        with liveness.unlimited_wait():
            step.wait()
            step.wait()
        step.wait()
        step.wait()

    def is_reported() -> bool:
        step.wait()
        reports = liveness.failed_threads()
        step.wait()
        return any("the thread stuck has made no progress" in report for report in reports)

    monkeypatch.setattr(liveness, "HANG_SECONDS", 0.0)
    (thread := liveness.WatchedThread(target=work, name="stuck")).start()
    assert [is_reported(), is_reported()] == [False, True]
    thread.join(PATIENCE)


def test_busy_api_stays_ready(database_url: str) -> None:
    app = create_app(Settings(database_url=database_url))
    with TestClient(app) as http:
        for request in range(dispatch.THREADS):
            http.portal.call(app.state.resources.limiter.acquire_on_behalf_of, request)
        assert http.get("/readyz").status_code == 200


@pytest.mark.slow
def test_maintenance_continues_after_an_unexpected_exception(
    sharded: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    settings, retried = Settings(database_url=sharded), threading.Event()
    databases: list[str] = []

    def make_ahead(conn: Any, **_: int) -> list[object]:
        databases.append(conn.info.dbname)
        if len(databases) == 1:
            raise KeyError("bug")
        if len(databases) == 3:
            retried.set()
        return []

    monkeypatch.setattr(days, "make_ahead", make_ahead)
    loops: Any = [
        SimpleNamespace(shard=shard, owns_first=True, down=False) for shard in settings.shards.shards
    ]
    maintenance = Retention(loops, settings)
    maintenance.interval = 0.05
    maintenance.thread.start()
    assert retried.wait(PATIENCE)
    maintenance.stop()
    maintenance.thread.join(PATIENCE)
    assert databases[0] == databases[2] != databases[1]
    assert caplog.messages == ["service_failed service=maintenance shard=0-511"]


@pytest.mark.slow
def test_node_with_a_failed_thread_is_not_live(embedded_platform: Platform) -> None:
    address = f"127.0.0.1:{reserve_port()}"
    command = [sys.executable, "-c", NODE_WITH_BROKEN_PUBLISHER]
    with embedded_platform.start(command, name="node", TOCSIN_METRICS=address) as node:
        node.wait_for_line("thread_failed")
        response = httpx.get(f"http://{address}/livez", timeout=PATIENCE)
        node.kill()
    assert (response.status_code, response.text) == (
        503,
        "the thread publisher has ended with ZeroDivisionError\n",
    )


@pytest.mark.slow
def test_worker_probes_report_a_failed_thread_and_the_drain(
    embedded_platform: Platform, tmp_path: Path
) -> None:
    platform, address = embedded_platform, f"127.0.0.1:{reserve_port()}"
    (tmp_path / "fatal_flows.py").write_text(FLOWS)
    platform.node()
    worker = platform.worker(TOCSIN_METRICS=address, TOCSIN_WORKFLOWS="fatal_flows", PYTHONPATH=str(tmp_path))
    assert httpx.get(f"http://{address}/livez", timeout=PATIENCE).status_code == 200
    started = platform.client.post("/workflows", json={"workflow": "fatal_flows.fatal"})
    assert started.is_success, started.text
    worker.wait_for_line("thread_failed")
    response = httpx.get(f"http://{address}/livez", timeout=PATIENCE)
    assert (response.status_code, response.text) == (503, "the thread activities has ended with SystemExit\n")
    worker.send_signal(signal.SIGTERM)
    worker.wait_for_line("worker_draining")
    assert "the process is shutting down" in httpx.get(f"http://{address}/readyz", timeout=PATIENCE).text


def test_connected_worker_is_not_ready_until_it_consumes(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = SimpleNamespace(consumer=SimpleNamespace(connection=object()))
    executor, acks = SimpleNamespace(readiness_problems=list), SimpleNamespace(refusal=None)
    app = SimpleNamespace(
        executor=executor, acks=acks, has_started=False, worker_id="w", settings=Settings(), tiers=()
    )
    monkeypatch.setattr("tocsin.telemetry.logs._always", {})
    assert readiness_problems(worker, app) == ["the worker has not started yet"]
    log_ready(app)
    assert readiness_problems(worker, app) == []


@pytest.mark.slow
def test_worker_with_a_broken_celery_app_is_not_ready_and_uses_no_attempt(
    embedded_platform: Platform, tmp_path: Path
) -> None:
    platform, address = embedded_platform, f"127.0.0.1:{reserve_port()}"
    app = (
        f"import celery\napp = celery.Celery('shop', broker={platform.broker_url!r}, include=['shop_tasks'])"
    )
    (tmp_path / "shop_app.py").write_text(app)
    (tmp_path / "shop_tasks.py").write_text("def broken(:")
    env = {"TOCSIN_CELERY_APP": "shop_app", "PYTHONPATH": str(tmp_path)}
    platform.node()
    platform.worker(TOCSIN_METRICS=address, **env)
    job = {"name": "close", "task": "shop.close", "retryPolicy": {"maxAttempts": 1}}
    run = platform.trigger(platform.client.post("/jobs", json=job).json()["jobId"])

    error = platform.wait(lambda: platform.run(run)["error"])
    assert error.startswith("the worker cannot load its Celery app: SyntaxError")
    assert "shop_tasks.py, line 1" in error
    response = httpx.get(f"http://{address}/readyz", timeout=PATIENCE)
    assert (response.status_code, response.text) == (503, f"{error}\n")

    (tmp_path / "shop_tasks.py").write_text("")
    assert platform.wait_for_end(run)["status"] == "succeeded"
