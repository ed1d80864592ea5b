"""Coordinator member in its own process: `python -m tests.support.zk_member COORDINATOR LEASE ZONE`.

The member ticks like a node and immediately releases surplus partitions. A second thread polls `held()` every few
milliseconds. It prints `held N at T node NAME` when the number changes, and `woke N at T` after the thread has not
run for a while. T is the monotonic clock, which all processes of a machine share.
"""

from __future__ import annotations

import signal
import sys
import threading
from contextlib import suppress
from time import monotonic

from beatshard.coordination.coordinator import CoordinationError
from beatshard.coordination.zookeeper import ZooKeeperCoordinator
from tocsin.config.coordinator_address import parse_coordinator

_BETWEEN = 0.005  # seconds between polls
_WOKE = 0.5  # seconds without a poll that indicate that the process was paused


def watch(member: ZooKeeperCoordinator, stopping: threading.Event) -> None:
    """Print the number of partitions that the member reports holding."""
    polled_at, previous_count = monotonic(), -1
    while not stopping.wait(_BETWEEN):
        count, now = len(member.held()), monotonic()
        if now - polled_at > _WOKE:
            print(f"woke {count} at {now:.6f}", flush=True)
        if count != previous_count:
            print(f"held {count} at {now:.6f} node {member.node_id}", flush=True)
        polled_at, previous_count = now, count


def main(coordinator: str, lease: str, zone: str = "") -> None:
    """Run a member until SIGTERM."""
    address = parse_coordinator(coordinator)
    assert address is not None
    member = ZooKeeperCoordinator(address, lease=float(lease), zone=zone)
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    threading.Thread(target=watch, args=(member, stopping), daemon=True).start()
    while not stopping.is_set():
        with suppress(CoordinationError):
            member.tick()
            member.release(member.surplus())
        member.changes.wait(min(0.2, member.tick_interval))
        member.changes.clear()
    member.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
