"""Start lateness of each tier at a realistic top of the minute, while the `batch` tier has a backlog.

    python ops/bench/tiers.py [--jobs 3000] [--backlog 130000] [--seconds 60]

`--jobs` jobs are due in a minute: 80% at its start, the rest over the next `--seconds`; 5% are critical, 65% default
and 30% batch. `--backlog` batch runs are queued beforehand. Durations have a long tail (half under 50 ms, 1% over 20 s,
30 s at most), and 3% of the runs fail their first attempt. Each tier has its own worker. The workers share the machine
with PostgreSQL, RabbitMQ, a node and the target.

Lateness is the time of the first start minus the scheduled time. Runs that have not started by the end of the
measurement count with their lateness at that time.
"""

from __future__ import annotations

import argparse
import sys
from contextlib import ExitStack
from datetime import datetime, timedelta
from typing import Any

import psycopg
import report
import stand
from report import Figure

_SHARES = {"critical": 0.05, "default": 0.65, "batch": 0.30}
_BURST_SHARE = 0.8
_FAIL = 0.03
_LATENESS = """
SELECT count(*), count(started_at), percentile_disc(ARRAY[0.5, 0.99]) WITHIN GROUP (ORDER BY
       extract(epoch FROM coalesce(started_at, clock_timestamp()) - scheduled_at)::float8)
FROM runs WHERE tier = %s AND scheduled_at >= %s
"""
_WAITING = "SELECT count(*) FROM runs WHERE tier = 'batch' AND status = 'queued'"


def fill(conn: psycopg.Connection[Any], task: dict[str, Any], options: argparse.Namespace) -> datetime:
    """Create the backlog, all due together, and the jobs of the following minute; return that minute's start."""
    # A node fires the backlog at a few thousand runs per second.
    backlog_at = stand.later(conn, options.lead + (options.backlog + options.jobs) / 8_000)
    burst_at = backlog_at + timedelta(seconds=int(options.backlog / 3_000) + 5)
    stand.fill(conn, options.backlog, backlog_at, task=task, every="1000h", name="backlog", tier="batch")
    for tier, share in _SHARES.items():
        count = round(options.jobs * share)
        rest = round(count * (1 - _BURST_SHARE))
        stand.fill(conn, count - rest, burst_at, task=task, every="1000h", name=f"{tier}-0", tier=tier)
        for second in range(1, options.seconds):
            due = rest * second // (options.seconds - 1) - rest * (second - 1) // (options.seconds - 1)
            scheduled_at = burst_at + timedelta(seconds=second)
            stand.fill(
                conn,
                due,
                scheduled_at,
                task=task,
                every="1000h",
                name=f"{tier}-{second}",
                tier=tier,
                analyze=False,
            )
    remaining = (backlog_at - stand.database_now(conn)).total_seconds()
    if remaining < 3:
        raise SystemExit(f"Creating the jobs took too long, {remaining:.0f} s are left; raise --lead")
    return burst_at


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=3000)
    parser.add_argument("--backlog", type=int, default=130_000)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--lead", type=float, default=20.0, help="extra seconds to create the jobs")
    options = parser.parse_args()
    with stand.servers() as servers, ExitStack() as stack:
        report.write(_measure(servers, stack, options))
    return 0


def _measure(servers: stand.Stand, stack: ExitStack, options: argparse.Namespace) -> list[Figure]:
    _, url = stand.target(stack, str(_FAIL), "--tail")
    task = {"http": {"url": url, "method": "GET"}}
    conn = stack.enter_context(stand.connect(servers.database))
    burst_at = fill(conn, task, options)
    stand.child(stack, ["-m", "beatshard"], servers.env())
    for tier in _SHARES:
        stand.child(stack, ["-m", "tocsin_tasks", "--tier", tier], servers.env())
    stand.wait_until(conn, burst_at)
    (before,) = conn.execute(_WAITING).fetchone()  # type: ignore[misc]
    stand.wait_until(conn, burst_at + timedelta(seconds=options.seconds))
    (after,) = conn.execute(_WAITING).fetchone()  # type: ignore[misc]
    workload = f"{options.jobs} jobs in a minute, 80% at its begin; backlog of batch {before:,}, a minute later {after:,}"
    figures = []
    for tier in _SHARES:
        count, started, (p50, p99) = conn.execute(_LATENESS, (tier, burst_at)).fetchone()  # type: ignore[misc]
        conditions = f"{count} runs, {started} started; {workload}"
        figures += [
            Figure(figure=f"{tier}, start lateness p50", value=p50, unit="s", conditions=conditions),
            Figure(figure=f"{tier}, start lateness p99", value=p99, unit="s", conditions=conditions),
        ]
    return figures


if __name__ == "__main__":
    sys.exit(main())
