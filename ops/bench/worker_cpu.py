"""CPU that a worker spends on an HTTP run, without its start: jobs that share a URL, and jobs with a URL each.

    python ops/bench/worker_cpu.py [--runs 12000] [--rounds 3]

One worker executes a backlog of queued runs. To compare two versions, run this file of one checkout in turn with the
code of both on PYTHONPATH: the speed of a machine changes more than most improvements do.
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


def cpu_of_a_run(place: stand.Stand, count: int, *, many_urls: bool) -> float:
    """Return microseconds of CPU of the worker for each run."""
    with ExitStack() as stack, stand.connect(place.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, attempts, run_outputs, gaps")
        _, url = stand.target(stack)
        keys = execution.queue_runs(conn, "http", url, count)
        if many_urls:
            conn.execute(
                "UPDATE jobs SET definition = jsonb_set(definition, '{task,http,url}', to_jsonb(%s::text || name))",
                (url,),
            )
        conn.execute("VACUUM ANALYZE")
        execution.publish(place.broker, keys)
        quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        worker = stand.child(stack, ["-m", "tocsin_cli", "worker"], place.env(), **quiet)
        while conn.execute("SELECT count(*) FROM runs WHERE started_at IS NOT NULL").fetchone() == (0,):
            time.sleep(0.01)
        before = usage.cpu([worker.pid])[worker.pid]
        execution.measure(conn, count)
        return (usage.cpu([worker.pid])[worker.pid] - before) / count * 1e6


def figures(place: stand.Stand, count: int, rounds: int) -> list[Figure]:
    """Measure both cases in turn."""
    seen = [
        (cpu_of_a_run(place, count, many_urls=False), cpu_of_a_run(place, count, many_urls=True))
        for _ in range(rounds)
    ]
    one, many = (median(values) for values in zip(*seen, strict=True))
    words = f"backlog of {count} runs, median of {rounds}"
    return [
        Figure(figure="worker, CPU of an HTTP run, one URL", value=one, unit="µs", conditions=words),
        Figure(figure="worker, CPU of an HTTP run, a URL for each job", value=many, unit="µs", conditions=words),
    ]  # fmt: skip


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=12_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with stand.servers() as place:
        report.write(figures(place, options.runs, options.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
