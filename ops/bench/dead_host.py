"""Effect of an unresponsive host on the start lateness of runs that call a live host.

    python ops/bench/dead_host.py [--dead 5000] [--live 100]

First, `--live` runs are due together with `--dead` runs that also call a live host. This round is the reference, since
a burst of that size causes some delay anyway. In the second round the `--dead` runs call a host that neither accepts
nor refuses connections. There is one worker with the default number of slots. Lateness is the time of the first start
minus the scheduled time.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from typing import Any

import psycopg
import report
import stand
from report import Figure

_LATENESS = """
SELECT count(started_at), percentile_disc(ARRAY[0.5, 0.99]) WITHIN GROUP (ORDER BY
       extract(epoch FROM coalesce(started_at, clock_timestamp()) - scheduled_at)::float8)
FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE j.name LIKE %s
"""


@contextmanager
def silent_host() -> Iterator[str]:
    """Yield the URL of an unresponsive host: its accept queue is full, so the kernel drops new connections."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, ExitStack() as stack:
        for _ in range(4):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(server.getsockname())
        yield f"http://127.0.0.1:{server.getsockname()[1]}/"


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--dead", type=int, default=5000)
    parser.add_argument("--live", type=int, default=100)
    parser.add_argument("--lead", type=float, default=20.0, help="seconds to create jobs and start up")
    options = parser.parse_args()
    with stand.servers() as servers, ExitStack() as stack:
        report.write(_measure(servers, stack, options))
    return 0


def _measure(servers: stand.Stand, stack: ExitStack, options: argparse.Namespace) -> list[Figure]:
    _, live_url = stand.target(stack, "0.0")
    dead_url = stack.enter_context(silent_host())
    conn = stack.enter_context(stand.connect(servers.database))
    reference_at = stand.later(conn, options.lead)
    outage_at = reference_at + timedelta(seconds=10)
    for scheduled_at, name, url in ((reference_at, "crowd", live_url), (outage_at, "silence", dead_url)):
        _fill(conn, options.live, scheduled_at, live_url, f"beside-{name}")
        _fill(conn, options.dead, scheduled_at, url, name)
    stand.child(stack, ["-m", "beatshard"], servers.env())
    stand.child(stack, ["-m", "tocsin_tasks"], servers.env())
    stand.wait_until(conn, outage_at + timedelta(seconds=10))
    (p50, p99), (reference_p50, reference_p99) = (
        _lateness(conn, f"beside-{name}", options.live) for name in ("silence", "crowd")
    )
    started, _ = conn.execute(_LATENESS, ("silence-%",)).fetchone()  # type: ignore[misc]
    conditions = f"{options.live} runs beside {options.dead:,} of a dead host, {started:,} of which had started 10 s later; reference: beside as many of a live one"
    return [
        Figure(
            figure="live host, start lateness p50",
            value=p50,
            unit="s",
            reference=reference_p50,
            conditions=conditions,
        ),
        Figure(
            figure="live host, start lateness p99",
            value=p99,
            unit="s",
            reference=reference_p99,
            conditions=conditions,
        ),
    ]


def _fill(conn: psycopg.Connection[Any], count: int, scheduled_at: datetime, url: str, name: str) -> None:
    task = {"http": {"url": url, "method": "GET"}}
    stand.fill(conn, count, scheduled_at, task=task, every="1000h", name=name, specs=1)


def _lateness(conn: psycopg.Connection[Any], name: str, count: int) -> tuple[float, float]:
    started, (p50, p99) = conn.execute(_LATENESS, (f"{name}-%",)).fetchone()  # type: ignore[misc]
    if started < count:
        print(f"{count - started} runs of {name} have not started", file=sys.stderr)
    return p50, p99


if __name__ == "__main__":
    sys.exit(main())
