"""A node changes the row of a partition only under the current epoch."""

from __future__ import annotations

from tests.support.builder import Bench
from tests.support.databases import scalar
from tocsin.store.triggers import partitions


def test_previous_owner_cannot_release_a_partition(bench: Bench) -> None:
    stale = dict(bench.take(7, node="previous"))
    current = bench.take(7, node="current")
    for owned, owner in ((stale, "current"), (current, None)):
        partitions.give_up(bench.conn, owned)
        assert scalar(bench.conn, "SELECT owner FROM partitions WHERE partition_id = 7") == owner
