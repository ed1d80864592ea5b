"""Many concurrent HTTP runs on one worker process."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.databases import scalar
from tests.support.patience import eventually
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher

RUNS = 200
LEASE = 600  # seconds; a lease is not renewed beyond the timeout


def peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM:"))


@pytest.mark.slow
def test_calls_that_hang_keep_their_leases(
    redis_url: str, start_worker: Callable[..., Process], table: Table, receiver: Receiver
) -> None:
    """The target does not respond until every lease has been renewed three times."""
    keys = [table.run(table.job(f"{receiver.url}/hold", timeoutSec=2 * LEASE)) for _ in range(RUNS)]
    worker = start_worker(redis_url, run_lease=LEASE, heartbeat_interval=0.5)
    publish = publisher(redis_url)
    for key in keys:
        publish(key)
    receiver.wait_for(count=RUNS)
    renewed = "SELECT count(*) FROM runs WHERE status = 'running' AND lease_expires_at > %s"
    for _ in range(3):
        latest = scalar(table.conn, "SELECT max(lease_expires_at) FROM runs")
        eventually(lambda latest=latest: scalar(table.conn, renewed, latest) == RUNS)
    receiver.release()
    assert {table.wait(receiver, key, "succeeded", "failed", "scheduled") for key in keys} == {"succeeded"}
    assert {table.read(key, "attempt") for key in keys} == {1}
    assert len(receiver.requests()) == RUNS + 1  # the release
    assert peak_mib(worker.pid) < 200
