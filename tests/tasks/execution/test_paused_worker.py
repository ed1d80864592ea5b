"""A worker paused past its lease and woken cannot overwrite the attempt that replaced it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import Process
from tests.support.table import Table, publisher
from tests.tasks.execution.paused_worker import Scene

HEARTBEATS = {"heartbeat_interval": 0.5}


@pytest.mark.slow
def test_woken_worker_changes_nothing_of_its_successor(
    redis_url: str, table: Table, start_worker: Callable[..., Process], tmp_path: Path
) -> None:
    first = start_worker(redis_url, "--tier", "default", run_lease=4, **HEARTBEATS)
    second = start_worker(redis_url, "--tier", "critical", **HEARTBEATS)
    scene = Scene(table=table, first=first, second=second, publish=publisher(redis_url))
    assert scene.round(5, tmp_path / "receiver.jsonl") == []
    assert first.running


def test_results_of_a_worker_that_trusts_its_lost_lease_are_rejected(
    redis_url: str, table: Table, start_worker: Callable[..., Process], tmp_path: Path
) -> None:
    first = start_worker(redis_url, "--tier", "default", **HEARTBEATS)
    second = start_worker(redis_url, "--tier", "critical", **HEARTBEATS)
    scene = Scene(table=table, first=first, second=second, publish=publisher(redis_url), reaps_early=True)
    # A woken worker may notice the lost lease before it reads the responses; it then has no result to write.
    for number in range(5):
        assert scene.round(5, tmp_path / f"receiver-{number}.jsonl") == []
        if "result_discarded" in first.text():
            break
    assert first.running
    # The woken worker did try to write: each of its successes was rejected.
    first.wait_for_line("result_discarded")
