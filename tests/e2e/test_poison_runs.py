"""Poison runs, which kill their worker every time, fail after their attempts without failing other runs."""

from __future__ import annotations

import signal
import sys
from pathlib import Path

import pytest

from tests.support.platform import Platform
from tests.support.receiver import Receiver

pytestmark = pytest.mark.slow

NEIGHBOURS = 60
DEATHS = {"exit": 3, "segfault": -signal.SIGSEGV, "memory": -signal.SIGKILL}  # exit codes


@pytest.mark.parametrize(
    "death", ["exit", *(pytest.param(death, marks=pytest.mark.long) for death in ("segfault", "memory"))]
)
def test_run_that_kills_its_worker_ends_and_its_neighbours_succeed(
    platform: Platform, receiver: Receiver, death: str
) -> None:
    """All runs are due together, so the worker with the poison run also has other runs, again after each crash."""
    platform.node()
    platform.create("poison", f"{receiver.url}/die/{death}")
    platform.create("neighbour", f"{receiver.url}/slow?seconds=0.3")
    poison = platform.trigger("name:poison")
    neighbours = [platform.trigger("name:neighbour") for _ in range(NEIGHBOURS)]
    command = [sys.executable, "-P", str(Path(__file__).with_name("poison_worker.py"))]
    for _ in range(3):
        with platform.start(command, name="poisoned") as worker:
            assert worker.wait() == DEATHS[death]
    with platform.start(command, name="poisoned") as worker:
        ended = platform.wait_for_end(poison)
        neighbour_runs = [platform.wait_for_end(run) for run in neighbours]
        assert worker.running
    assert (ended["status"], ended["reason"], ended["attempt"]) == ("failed", "lease_expired", 3)
    assert [attempt["reason"] for attempt in ended["attempts"]] == ["lease_expired"] * 3
    assert [run for run in neighbour_runs if run["status"] != "succeeded"] == []
    assert max(run["attempt"] for run in neighbour_runs) <= 3
    late = sorted(run["latenessSec"] + run["durationSec"] for run in neighbour_runs)
    print(f"{death}: neighbours ended after p50 {late[len(late) // 2]:.1f} s, last {late[-1]:.1f} s")
