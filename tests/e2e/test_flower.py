"""A real Flower with a real worker: its pages show runs and require a password."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from celery import Celery

from tests.support.flower import flower_on, found
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher
from tocsin import clock


@pytest.fixture
def flower(rabbitmq_vhost: str, tmp_path: Path) -> Iterator[httpx.Client]:
    """A client of a Flower that listens to the broker's events."""
    with flower_on(rabbitmq_vhost, tmp_path) as client:
        yield client


def _states(flower: httpx.Client, search: str, wanted: set[str]) -> list[dict[str, Any]]:
    """Poll a search until its rows have the expected states; each request takes Flower a few milliseconds."""
    end = clock.monotonic() + PATIENCE
    while True:
        rows = found(flower, search)
        if {row["state"] for row in rows} == wanted:
            return rows
        assert clock.monotonic() < end, f"Flower shows {rows}"


@pytest.mark.slow
def test_flower_shows_a_run_by_kind_and_finds_it_by_job_and_by_run(
    flower: httpx.Client,
    rabbitmq_vhost: str,
    table: Table,
    receiver: Receiver,
    start_worker: Callable[..., Process],
) -> None:
    good = table.run(table.job(f"{receiver.url}/ok"))
    other = table.run(table.job(f"{receiver.url}/status/404", retryPolicy={"maxAttempts": 1}))
    start_worker(rabbitmq_vhost)
    publish = publisher(rabbitmq_vhost)
    publish(good)
    publish(other)
    (row,) = _states(flower, "job-1", {"SUCCESS"})
    assert (row["uuid"], row["name"]) == (str(good), "tocsin.run.http")
    assert "job-1" in row["kwargs"]
    (row,) = _states(flower, str(other), {"FAILURE"})
    assert "job-2" in row["kwargs"]
    page = flower.get(f"/task/{good}")
    assert page.status_code == 200
    assert str(good) in page.text
    assert "job-1" in page.text


@pytest.mark.slow
def test_fired_run_is_found_by_job_name_and_by_id(
    flower: httpx.Client, database_url: str, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    page = flower.get("/tasks")
    assert page.status_code == 200
    assert 'id="tasks-table"' in page.text, "the table that searches as `found` does"
    with Platform(database_url, rabbitmq_vhost) as platform:
        platform.node()
        platform.worker()
        jobs = [platform.create(name, f"{receiver.url}/ok") for name in ("report-by-mail", "invoices")]
        runs = [platform.trigger(job) for job in jobs]
        for name, run in zip(("report-by-mail", "invoices"), runs, strict=True):
            for search in (name, run):
                (row,) = _states(flower, search, {"SUCCESS"})
                assert row["uuid"] == run
                assert name in row["kwargs"]
    assert found(flower, "no-such-job") == []


def test_flower_requires_the_password(flower: httpx.Client) -> None:
    with httpx.Client(base_url=flower.base_url) as stranger:
        assert stranger.get("/tasks").status_code == 401
        assert stranger.post("/api/worker/shutdown/tocsin@x").status_code == 401
    refused = flower.post("/api/worker/shutdown/tocsin@x")
    assert refused.status_code in (403, 405), "read-only"


@pytest.mark.slow
def test_revocation_cancels_a_run_and_a_running_one_only_with_terminate(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform = shared_platform
    platform.worker()
    running = platform.trigger(platform.create("running", f"{receiver.url}/hold", timeout="1h"))
    queued = platform.trigger(platform.create("queued", f"{receiver.url}/ok", pool="unserved"))
    receiver.wait_for()
    with Celery(broker=platform.broker_url, set_as_current=False) as app:  # Flower's buttons make these calls
        app.control.revoke([running, "the ID of a team's task", queued])
        assert platform.wait_for_end(queued)["status"] == "cancelled"
        assert not platform.run(running)["cancelRequested"]
        app.control.revoke(running, terminate=True)
        assert platform.wait_for_end(running)["status"] == "cancelled"
