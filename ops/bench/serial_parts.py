"""Time that a run takes of each resource that works on one thing at a time. Part of `peak.py`.

Each time is an upper bound, because it includes work that other cores could do meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import stand
from peak_jobs import Shards
from report import Figure

from tocsin.store.shards.wakeups import END_CHANNEL, NODES_CHANNEL, OVERFLOW_CHANNEL, START_CHANNEL

if TYPE_CHECKING:
    from peak import Bed

FIRED_RUNS, PERMITTED_RUNS = 10_000, 2_000
_CHANNELS = (NODES_CHANNEL, START_CHANNEL, END_CHANNEL, OVERFLOW_CHANNEL, "tocsin_cancel")
_PATIENCE = 600  # seconds
_LIVE_RUNS = "SELECT count(*) FROM runs WHERE scheduled_at = %s AND finished_at IS NULL"
_QUEUED_RUNS = "SELECT count(*) FROM runs WHERE scheduled_at = %s AND status = 'queued'"
_WRITE_WAL = "SELECT pg_logical_emit_message(true, 'bench', repeat('x', %s))"


class NotificationCounter(ExitStack):
    """Listener on all channels of tocsin."""

    def __init__(self, shards: Shards) -> None:
        super().__init__()
        self._connections = [self.enter_context(stand.connect(url)) for url in shards.urls]
        for conn in self._connections:
            for channel in _CHANNELS:
                conn.execute(f"LISTEN {channel}".encode())

    def count(self) -> int:
        """Return the number of notifications since the last call."""
        return sum(1 for conn in self._connections for _ in conn.notifies(timeout=0.5))


def wait_for_end(shards: Shards, due: datetime) -> None:
    """Wait until the runs of a burst have ended, with their retries."""
    _wait_for_count(shards, _LIVE_RUNS, due, 0, interval=1.0)


def figures(
    bed: Bed, shards: Shards, *, cpu: Mapping[str, float], wal_bytes: float, notifications: float
) -> list[Figure]:
    """Return the time of each resource for one run. The arguments are those of a run in the wide cluster."""
    notifying_commit = _commit_seconds(shards, f"{_WRITE_WAL}, pg_notify('bench', '')", 1)
    wal_byte = _commit_seconds(shards, _WRITE_WAL, 1_000_000) / 1_000_000
    with TemporaryDirectory() as directory:
        policy = Path(directory, "policy.yaml")
        policy.write_text(f"quotas:\n  default: {{runsAtOnce: {PERMITTED_RUNS}}}\n")
        permit = _queueing_seconds(bed, shards, PERMITTED_RUNS, TOCSIN_POLICY_FILE=str(policy))
    times = {
        "firing": (_queueing_seconds(bed, shards, FIRED_RUNS), "until one node has queued the runs"),
        "WAL": (wal_bytes * wal_byte, f"{wal_bytes:,.0f} bytes at {1e-6 / wal_byte:,.0f} MB/s"),
        "NOTIFY": (
            notifications * notifying_commit,
            f"{notifications:.4f} commits of {notifying_commit * 1e6:,.0f} µs",
        ),
        "queue": (cpu["rabbitmq"], "all CPU of RabbitMQ"),
        "coordinator": (cpu["zookeeper"], "all CPU of ZooKeeper"),
        "permits": (permit, "until one node has queued the runs of a team with a quota"),
    }
    return [
        Figure(figure=f"serial, {name}", value=seconds * 1e6, unit="µs", conditions=conditions)
        for name, (seconds, conditions) in times.items()
    ]


def _commit_seconds(shards: Shards, statement: str, size: int, commits: int = 200) -> float:
    with stand.connect(shards.urls[0]) as conn:
        began = time.monotonic()
        for _ in range(commits):
            conn.execute(statement.encode(), (size,))
        return (time.monotonic() - began) / commits


def _queueing_seconds(bed: Bed, shards: Shards, runs: int, **settings: str) -> float:
    """Return the time in which a node queues one run, while no worker competes for the cores."""
    runs = min(runs, len(bed.job_ids))
    with ExitStack() as stack:
        bed.start(stack, shards, 1, 0, **settings)
        due = bed.make_due(shards, runs)
        time.sleep(max(due.timestamp() - time.time(), 0))
        _wait_for_count(shards, _QUEUED_RUNS, due, runs, interval=0.1)
        seconds = time.time() - due.timestamp()
        bed.start(stack, shards, 0, 1, **settings)
        wait_for_end(shards, due)
    return seconds / runs


def _wait_for_count(shards: Shards, statement: str, due: datetime, expected: int, *, interval: float) -> None:
    deadline = time.monotonic() + _PATIENCE
    with ExitStack() as stack:
        connections = [stack.enter_context(stand.connect(url)) for url in shards.urls]
        while (
            runs := sum(n for conn in connections for (n,) in conn.execute(statement.encode(), (due,)))
        ) != expected:
            if time.monotonic() > deadline:
                raise SystemExit(
                    f"after {_PATIENCE} s, {runs:,} runs instead of {expected:,} match: {statement}"
                )
            time.sleep(interval)
