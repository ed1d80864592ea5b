"""Emission: due triggers → committed runs → confirmed messages on a durable quorum queue.

    python ops/bench/emission.py [--triggers 200000] [--burst 20000]

1. A node fires `--triggers` jobs that are due together. The rate covers the scheduled time to the last confirm.
2. As the reference, a bare loop does the same with only the node's SQL and publishing.
3. Top of the hour: `--burst` jobs are due in one second. The figure is the delay until the last confirm.

PostgreSQL (fsync on), RabbitMQ and the node share the machine. Each part has fresh tables and an empty queue.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any

import report
import stand

from tocsin.config.queues import QUEUES

_CHILD = Path(__file__).with_name("emission_child.py")
_TABLES = "jobs, triggers, runs, attempts, run_outputs, gaps"


def measure(servers: stand.Stand, mode: str, count: int, lead: float) -> tuple[dict[str, Any], datetime]:
    """Create jobs and start the child before they are due; return its measurements and the scheduled time."""
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute(f"TRUNCATE {_TABLES}")
        scheduled_at = stand.later(conn, lead + count / 8_000)
        stand.fill(conn, count, scheduled_at)
        conn.execute("VACUUM ANALYZE")
        remaining = (scheduled_at - stand.database_now(conn)).total_seconds()
        if remaining < 8:
            raise SystemExit(f"Creating the jobs took too long, {remaining:.0f} s are left; raise --lead")
        process = stand.child(stack, [str(_CHILD), mode, str(count)], servers.env(), stdout=subprocess.PIPE)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        result = json.loads(process.stdout.readline())
        committed = conn.execute("SELECT count(*) FROM runs").fetchone()
        assert committed == (count,), f"{committed} runs instead of {count}"
        return result, scheduled_at


def purge(servers: stand.Stand) -> int:
    """Empty the queue; return the number of removed messages."""
    from kombu.connection import Connection

    with Connection(servers.broker) as connection:  # type: ignore[no-untyped-call]
        return int(connection.default_channel.queue_purge(QUEUES["default"]))  # type: ignore[index]


def rate(result: dict[str, Any], scheduled_at: datetime) -> float:
    """Return the runs per second from the scheduled time to the last confirm."""
    return float(result["confirmed"] / (result["last"] - scheduled_at.timestamp()))


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--triggers", type=int, default=200_000)
    parser.add_argument("--burst", type=int, default=20_000)
    parser.add_argument("--lead", type=float, default=20.0, help="extra seconds to create the jobs")
    options = parser.parse_args()
    figures = []
    with stand.servers() as servers:
        rates = {}
        for mode in ("bare", "node"):
            result, scheduled_at = measure(servers, mode, options.triggers, options.lead)
            rates[mode] = rate(result, scheduled_at)
            messages = purge(servers)
            assert messages >= options.triggers, f"{messages} messages for {options.triggers} runs"
            conditions = f"{options.triggers} triggers, {result['cpu']:.1f} CPU s, {messages} messages"
            figures.append(
                report.Figure(
                    figure=f"emission, {mode}",
                    value=rates[mode],
                    unit="runs/s",
                    reference=rates["bare"] if mode == "node" else None,
                    conditions=conditions,
                )
            )
        result, scheduled_at = measure(servers, "node", options.burst, options.lead)
        figures.append(
            report.Figure(
                figure="top of the hour, last confirm",
                value=result["last"] - scheduled_at.timestamp(),
                unit="s after",
                conditions=f"{options.burst} jobs due in one second",
            )
        )
    report.write(figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
