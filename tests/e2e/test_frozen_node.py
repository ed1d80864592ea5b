"""A node is paused at the worst moment, just before a firing transaction, and resumes after its lease expires."""

from __future__ import annotations

import pytest

from tests.e2e.witness import check_each_second_ran_once
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tocsin.ids import partition_of_name

pytestmark = pytest.mark.slow


def test_node_that_stops_within_a_tick_keeps_no_partitions(platform: Platform) -> None:
    """The node's row in the nodes table is locked: without a timeout, no other node could take its partitions."""
    platform.node(TOCSIN_CRASH_AT="during-tick:20:STOP", TOCSIN_NODE_LEASE="2")
    other = platform.node()
    other.wait_for_line("partitions_taken", skip=1)


def test_store_rejects_writes_of_a_node_after_its_lease(platform: Platform, receiver: Receiver) -> None:
    frozen = platform.node(TOCSIN_CRASH_AT="before-firing:6:STOP")
    other = platform.node()
    platform.worker()
    frozen_id = frozen.wait_for_line(r"beat_ready node=(\S+)")[1]
    owners = dict(platform.database.execute("SELECT partition_id, owner FROM partitions").fetchall())
    names = sorted(
        (f"tick-{n}" for n in range(100)),
        key=lambda name: owners[partition_of_name("default", name)] == frozen_id,
    )
    jobs = [  # jobs on each node: the node to be paused must have something to fire
        platform.create(name, f"{receiver.url}/ok", schedule="every 1s", catchUp="all")
        for name in (*names[:4], *names[-4:])
    ]
    eventually(lambda: frozen.is_paused)
    platform.leases.expire(frozen)
    other.wait_for_line("partitions_taken", skip=1)  # its own share first, then the paused node's
    before = len(receiver.requests())
    # Soon after the takeover: a minute later the database would have ended the stopped node's transaction by itself.
    receiver.wait_for(count=before + 8)
    frozen.resume()
    frozen.wait_for_line(r"partitions_fenced shard=\S+ count=[1-9]")
    receiver.wait_for_more(24)
    runs = platform.quiet(*jobs)
    assert {run["status"] for run in runs} == {"succeeded"}
    requests = receiver.requests()
    assert {request.key for request in requests} == {run["runId"] for run in runs}
    assert len({run["jobId"] for run in runs}) == 8
    check_each_second_ran_once(request.key for request in requests)
