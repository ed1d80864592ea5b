"""The runs of a burst share messages."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support import previous
from tests.support.patience import eventually
from tests.support.platform import Platform

RUNS = 160


@pytest.fixture(params=["rabbitmq_vhost", pytest.param("redis_url", marks=pytest.mark.slow)])
def platform(request, database_url):
    with Platform(database_url, request.getfixturevalue(request.param)) as running:
        yield running


def start_worker(platform, **env):
    before = len(platform.client.get("/workers").json()["items"])
    worker = platform.worker(**env)
    eventually(lambda: len(platform.client.get("/workers").json()["items"]) > before)
    return worker


def fire_burst(platform, receiver):
    """Start the node when all jobs are due, so that it fires them together."""
    at = platform.now() + timedelta(hours=1)
    job = {"task": {"http": {"url": f"{receiver.url}/ok"}}, "schedule": {"at": at.isoformat()}}
    jobs = [{"job": job | {"name": f"job-{number}"}} for number in range(RUNS)]
    platform.client.post("/jobs/apply", json={"jobs": jobs}).raise_for_status()
    platform.database.execute("UPDATE triggers SET fire_at = now()")
    platform.node()


def count(platform, status):
    return platform.database.execute("SELECT FROM runs WHERE status = %s AND attempt = 1", (status,)).rowcount


def test_bundles_of_a_stopped_worker_go_to_another_one(platform, receiver):
    first = start_worker(platform, TOCSIN_WORKER_SLOTS="1")  # also a prefetch count of 1
    first.pause()
    fire_burst(platform, receiver)
    platform.wait(lambda: count(platform, "queued") == RUNS)

    def messages():
        return sum(queue["messages"] for queue in platform.client.get("/queues").json()["items"])

    assert eventually(messages) < RUNS / 4
    first.resume()
    receiver.wait_for()
    first.terminate()
    platform.worker()
    platform.wait(lambda: count(platform, "succeeded") == RUNS)
    assert len({request.key for request in receiver.requests()}) == len(receiver.requests()) == RUNS


@pytest.mark.gate
@pytest.mark.ci_cases("rabbitmq_vhost")
@pytest.mark.slow
def test_worker_of_the_previous_release_reads_the_bundles(platform, receiver):
    start_worker(platform, **previous.unpack())
    fire_burst(platform, receiver)
    platform.wait(lambda: count(platform, "succeeded") == RUNS)
