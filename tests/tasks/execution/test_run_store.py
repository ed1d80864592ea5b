"""A worker with a stale map: its claims, heartbeats and results reach the shard that now has the runs.

The old rows are already deleted, so its statements match nothing instead of failing. The worker must not mistake that
for a lost lease or for a claim that another worker won.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from tests.support.moves import FIRST, LAST, databases_of, fresh_map, moved
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.ids import partition_of
from tocsin.store.attempts.records import Claimed, Lease
from tocsin_tasks.execution.admission import Admission
from tocsin_tasks.execution.attempts import Attempt, Attempts
from tocsin_tasks.execution.heartbeat import Heartbeat
from tocsin_tasks.execution.run_store import RunStore

Start = Callable[..., Process]


@pytest.fixture
def tables(shard_urls: list[str]) -> Iterator[list[Table]]:
    with databases_of(shard_urls) as connections:
        yield [Table(conn) for conn in connections]


@pytest.fixture
def start(sharded: str) -> Iterator[Start]:
    with ExitStack() as stack:

        def begin(broker_url: str, **settings: object) -> Process:
            env = {f"TOCSIN_{name.upper()}": str(value) for name, value in settings.items()}
            env |= {"TOCSIN_DATABASE_URL": sharded, "TOCSIN_BROKER_URL": broker_url}
            process = stack.enter_context(
                Process([sys.executable, "-m", "tocsin_tasks"], env=env, name="worker")
            )
            process.wait_for_line(r"worker_ready worker=\S+")
            return process

        yield begin


def job_in_range(table: Table, url: str) -> object:
    return next(j for j in iter(lambda: table.job(url), None) if FIRST <= partition_of(j) <= LAST)


@pytest.mark.slow
def test_claim_follows(
    sharded: str, rabbitmq_vhost: str, tables: list[Table], receiver: Receiver, start: Start
) -> None:
    # No heartbeat occurs during the test, so only the claim can reveal the move to the worker.
    worker = start(rabbitmq_vhost, run_lease=600, heartbeat_interval=200)
    key = tables[0].run(job_in_range(tables[0], f"{receiver.url}/ok"))
    moved(sharded)
    publisher(rabbitmq_vhost)(key)
    assert tables[1].wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert tables[1].read(key, "attempt") == 1
    assert worker.terminate() == 0


@pytest.mark.slow
@pytest.mark.parametrize("heartbeats", [200, 0.5])
def test_run_in_progress_follows(
    sharded: str,
    rabbitmq_vhost: str,
    tables: list[Table],
    receiver: Receiver,
    start: Start,
    heartbeats: float,
) -> None:
    """Claimed in the old shard, renewed and finished in the new one."""
    # The lease is longer than a heartbeat delay on a busy machine, and shorter than the timeout, which ends renewals.
    lease = max(100, 3 * heartbeats)
    worker = start(rabbitmq_vhost, run_lease=lease, heartbeat_interval=heartbeats)
    key = tables[0].run(job_in_range(tables[0], f"{receiver.url}/hold"))
    publisher(rabbitmq_vhost)(key)
    receiver.wait_for()
    moved(sharded)
    if heartbeats < 1:
        before = tables[1].read(key, "lease_expires_at")
        while tables[1].read(key, "lease_expires_at") == before:
            assert worker.running
            assert tables[1].now() < before, "no heartbeat has come to the new shard"
    receiver.release()
    assert tables[1].wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert tables[1].read(key, "attempt") == 1
    assert len(receiver.requests(lambda r: bool(r.key))) == 1
    assert "lease_lost" not in worker.text()


def test_heartbeat_that_comes_too_late_cuts_nothing(sharded: str, tables: list[Table]) -> None:
    """The range moved, and the old rows went, after the worker had asked where it is."""
    key = tables[0].run(job_in_range(tables[0], "http://127.0.0.1:1/"))
    settings = Settings(database_url=sharded)
    lease = Lease(key=key, attempt=1, token=key.job_id)
    claimed = Claimed(
        lease=lease, job_name="job", task={}, retry_policy={}, timeout=60, blocks_others=False, cancel_requested=False,
        lateness=0,
    )  # fmt: skip
    attempt = Attempt(claimed=claimed, deadline=monotonic() + 60, lease_end=monotonic() + 60)
    attempts = Attempts(Admission(1))

    async def beat() -> bool:
        store = RunStore(settings.shards.shards[0], settings.shards)
        try:
            return await Heartbeat(attempts, store, settings).beat([attempt])
        finally:
            await store.close()

    moved(sharded)
    assert asyncio.run(beat())
    assert attempt.stopped is None
    assert fresh_map(sharded).shard_of(key.partition).name == "0-511", "a map that was told nothing"
