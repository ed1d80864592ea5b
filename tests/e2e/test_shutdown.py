"""SIGTERM stops a node or a worker at any moment."""

from __future__ import annotations

import sys

import pytest

from tests.support.platform import Platform

pytestmark = pytest.mark.slow


# Each program receives SIGTERM while its main thread holds the lock that is needed to wake that thread.
NODE = """
import signal
from beatshard import node
from tocsin.config.settings import load

def tick(self):
    node.Node.tick = usual_tick
    with self.coordinator.changes._cond:
        signal.raise_signal(signal.SIGTERM)

usual_tick, node.Node.tick = node.Node.tick, tick
raise SystemExit(node.run(load()))
"""
WORKER = """
import signal
from tocsin.config.settings import load
from tocsin_tasks import process, worker

def report_ready(self, app):
    with self._controller.hub._ready_lock:
        signal.raise_signal(signal.SIGTERM)

worker.Worker._report_ready = report_ready
raise SystemExit(process.run(load()))
"""


@pytest.mark.parametrize("program", [NODE, WORKER], ids=["node", "worker"])
def test_signal_while_a_lock_is_held_stops_the_process(platform: Platform, program: str) -> None:
    with platform.start([sys.executable, "-c", program], name="signalled") as process:
        assert process.wait() == 0, process.text()


@pytest.mark.long
def test_node_stops_while_its_shard_is_locked(platform: Platform) -> None:
    node = platform.node()
    with platform.database.transaction():
        platform.database.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
        platform.database.execute("LOCK TABLE partitions")
        assert node.terminate() == 0
    assert "shard_abandoned shard=0-1023" in node.text()
    assert platform.database.execute("SELECT FROM partition_claims").fetchall() == []
