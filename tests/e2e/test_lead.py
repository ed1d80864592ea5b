"""End to end: workers prepare the runs of a burst, and start them on time whatever happens in between."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from datetime import datetime, timedelta

import pytest

from tests.support import previous
from tests.support.patience import eventually, growing_limits
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.services import FAKETIME
from tocsin.security.signature import HEADER, verify

SIGNING_KEY = "s" * 32
SETTINGS = {"TOCSIN_MIN_BURST": "1", "TOCSIN_SECRET_KEY": "k" * 32, "TOCSIN_SIGNING_KEY": SIGNING_KEY}
RESERVED = "SELECT count(*) FROM triggers WHERE kind = 'schedule' AND fire_at > scheduled_at"
ONCE = {"maxAttempts": 1}


@pytest.fixture
def platform(database_url: str, private_broker: str) -> Iterator[Platform]:
    with Platform(database_url, private_broker, **SETTINGS) as running:
        yield running


def count(platform: Platform, query: str) -> int:
    return platform.database.execute(query.encode()).fetchall()[0][0]


def reserve(platform: Platform, worker: Process, tasks: dict[str, dict]) -> datetime:
    """Create jobs with one time, and freeze the worker once it has reserved all of them; return that time."""
    for seconds in growing_limits(2):
        at = platform.now() + timedelta(seconds=seconds)
        for name, task in tasks.items():
            platform.create(name, "", task={"http": task}, schedule={"at": at.isoformat()}, retryPolicy=ONCE)
        platform.wait(lambda at=at: count(platform, RESERVED) == len(tasks) or platform.now() > at)
        worker.pause()
        if count(platform, RESERVED) == len(tasks):
            return at
        worker.resume()
        for name in tasks:  # a run that has begun would keep its slot, and a full worker prepares nothing
            platform.client.delete(f"/jobs/name:{name}", params={"runs": "cancel"}).raise_for_status()
    raise AssertionError("unreachable")


def calls_at(receiver: Receiver, at: datetime, number: int) -> dict:
    """Wait for this number of calls for a scheduled time, and return them by job."""

    def is_of_time(call) -> bool:
        return datetime.fromisoformat(call.headers["tocsin-nominal-time"]) == at

    receiver.wait_for(is_of_time, count=number)
    return {call.headers["tocsin-job"]: call for call in receiver.requests(is_of_time)}


def test_prepared_calls_have_the_latest_secret_and_a_fresh_signature(platform, receiver) -> None:
    node, worker = platform.node(), platform.worker()
    platform.client.put("/secrets/token", json={"value": "old-value"}).raise_for_status()
    task = {"url": f"{receiver.url}/ok", "json": {"a": 1}}
    tasks = {"plain": task, "secret": task | {"auth": {"bearer": "${secret:token}"}}, "paused": task}
    at = reserve(platform, worker, tasks)
    node.kill()  # so that only the worker can start the runs
    platform.client.put("/secrets/token", json={"value": "new-value"}).raise_for_status()
    platform.client.post("/jobs/name:paused/pause").raise_for_status()
    worker.resume()
    calls = calls_at(receiver, at, 2)
    assert calls["secret"].headers["authorization"] == "Bearer new-value"
    for call in calls.values():
        signature = call.headers[HEADER.lower()]
        verify([SIGNING_KEY.encode()], signature, method="POST", target="/ok", key=call.key, body=b'{"a":1}')
        assert call.seconds >= at.timestamp()
        assert int(signature.partition(",")[0].removeprefix("t=")) >= int(at.timestamp())
        assert platform.wait_for_end(call.key)["status"] == "succeeded"
    assert (sorted(calls), platform.runs("name:paused")) == (["plain", "secret"], [])


@pytest.mark.slow
@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP], ids=lambda end: end.name)
@pytest.mark.ci_cases("SIGTERM", "SIGSTOP")
def test_runs_of_a_worker_that_ends_lose_no_attempt(platform, receiver, end) -> None:
    node, worker = platform.node(), platform.worker()
    at = reserve(platform, worker, {f"job-{n}": {"url": f"{receiver.url}/ok"} for n in range(3)})
    node.pause()
    assert count(platform, "SELECT max(fire_at - scheduled_at) FROM triggers") < timedelta(seconds=1.1)
    worker.send_signal(end)
    if end is signal.SIGTERM:
        worker.resume()
        assert (worker.wait(), count(platform, RESERVED)) == (0, 0)
    node.kill()
    platform.node(TOCSIN_REPUBLISH_AFTER="1")  # the broker still delivers messages to a frozen worker
    platform.worker()
    for call in calls_at(receiver, at, 3).values():
        run = platform.wait_for_end(call.key)
        assert (run["status"], run["attempt"], call.seconds >= at.timestamp()) == ("succeeded", 1, True)


@pytest.mark.slow
@pytest.mark.parametrize("worker", ["fast clock", "previous release"])
def test_no_run_starts_early(platform, receiver, worker) -> None:
    fast_clock = {"LD_PRELOAD": str(FAKETIME.file()), "FAKETIME": "+30s", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    platform.node()
    platform.worker(**fast_clock if worker == "fast clock" else previous.unpack())
    job = platform.create("often", f"{receiver.url}/ok", schedule={"every": "2s"})
    is_prepared = "SELECT count(*) FROM runs WHERE started_at = created_at"
    eventually(lambda: count(platform, is_prepared))
    receiver.wait_for_more(1)
    runs = platform.quiet(job)
    assert {(run["status"], run["attempt"]) for run in runs} == {("succeeded", 1)}
    for call in receiver.requests():
        assert call.seconds >= datetime.fromisoformat(call.headers["tocsin-nominal-time"]).timestamp()
    assert count(platform, "SELECT count(*) FROM dead_messages") == 0


@pytest.mark.slow
def test_worker_without_a_free_slot_leaves_its_prepared_runs_to_others(platform, receiver) -> None:
    platform.node()
    worker = platform.worker(TOCSIN_WORKER_SLOTS="1")
    at = reserve(platform, worker, {f"job-{n}": {"url": f"{receiver.url}/hold"} for n in range(4)})
    worker.resume()
    platform.worker()
    calls = calls_at(receiver, at, 4)
    receiver.release()
    assert {platform.wait_for_end(call.key)["attempt"] for call in calls.values()} == {1}
