"""Worker CPU time per HTTP run, excluding startup, for jobs that share a URL and for jobs with distinct URLs.

    python ops/bench/worker_cpu.py [--runs 12000] [--rounds 3]

One worker executes a backlog of queued runs. To compare two versions, run the same copy of this file with each version
alternately on PYTHONPATH: a machine's speed varies by more than most improvements gain.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from contextlib import ExitStack
from statistics import median
from typing import Any

import execution
import report
import stand
import usage
from report import Figure


def cpu_of_a_run(servers: stand.Stand, count: int, *, many_urls: bool) -> float:
    """Return the worker's CPU time per run in microseconds."""
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, attempts, run_outputs, gaps")
        _, url = stand.target(stack)
        keys = execution.queue_runs(conn, "http", url, count)
        if many_urls:
            conn.execute(
                "UPDATE jobs SET definition = jsonb_set(definition, '{task,http,url}', to_jsonb(%s::text || name))",
                (url,),
            )
        conn.execute("VACUUM ANALYZE")
        execution.publish(servers.broker, keys)
        quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        worker = stand.child(stack, ["-m", "tocsin_cli", "worker"], servers.env(), **quiet)
        while conn.execute("SELECT count(*) FROM runs WHERE started_at IS NOT NULL").fetchone() == (0,):
            time.sleep(0.01)
        cpu_before = usage.cpu([worker.pid])[worker.pid]
        execution.measure(conn, count)
        return (usage.cpu([worker.pid])[worker.pid] - cpu_before) / count * 1e6


def figures(servers: stand.Stand, count: int, rounds: int) -> list[Figure]:
    """Measure both cases alternately."""
    samples = [
        (cpu_of_a_run(servers, count, many_urls=False), cpu_of_a_run(servers, count, many_urls=True))
        for _ in range(rounds)
    ]
    shared_url, distinct_urls = (median(values) for values in zip(*samples, strict=True))
    conditions = f"backlog of {count} runs, median of {rounds}"
    return [
        Figure(figure="worker, CPU of an HTTP run, one URL", value=shared_url, unit="µs", conditions=conditions),
        Figure(figure="worker, CPU of an HTTP run, a URL for each job", value=distinct_urls, unit="µs", conditions=conditions),
    ]  # fmt: skip


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=12_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with stand.servers() as servers:
        report.write(figures(servers, options.runs, options.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
