"""Throughput of workflows in workers, without client and API; `clients.py` measures with them.

    python ops/bench/workflows.py [--flows 2000] [--many 5000] [--sleeping 10000]

A worker's rate with a backlog of workflows with one activity, and with ten; one workflow with `--many` concurrent
activities; and `--sleeping` timers that fire in the same second.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import execution
import psycopg
import report
import stand
from report import Figure

from tocsin.model.job import JobDocument

_HERE = Path(__file__).parent
STEPS = (1, 10)


def queue_flows(
    servers: stand.Stand, conn: psycopg.Connection[Any], flow: str, argument: Any, count: int
) -> None:
    """Queue `count` workflows and publish their messages."""
    task = {"workflow": {"name": f"bench_flows.{flow}", "args": [argument]}}
    definition = JobDocument.model_validate({"name": "bench", "task": task}).document()
    keys = execution.queue_jobs(conn, definition, "workflow", count, f"flow-{time.time()}", 300)
    execution.publish(servers.broker, keys, "workflow", workflows="bench_flows")


def worker(stack: ExitStack, servers: stand.Stand) -> None:
    """Start a worker process that loads the benchmark's workflows."""
    path = os.pathsep.join(filter(None, [str(_HERE), os.environ.get("PYTHONPATH")]))
    env = servers.env(TOCSIN_WORKFLOWS="bench_flows", PYTHONPATH=path, TOCSIN_WORKFLOW_SLOTS="200")
    quiet: dict[str, Any] = (
        {} if os.environ.get("BENCH_LOUD") else {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    )
    stand.child(stack, ["-m", "tocsin_cli", "worker"], env, **quiet)


def beat(stack: ExitStack, servers: stand.Stand) -> None:
    """Start a node, which is needed for work that the workflow's worker does not execute locally."""
    quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    stand.child(stack, ["-m", "tocsin_cli", "beat"], servers.env(), **quiet)


def backlog_throughput(servers: stand.Stand, flow: str, argument: Any, count: int) -> float:
    """Execute a backlog; return the workflows per second from the first start to the last finish."""
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        queue_flows(servers, conn, flow, argument, count)
        conn.execute("ANALYZE")
        worker(stack, servers)
        if flow == "fan_out":
            beat(stack, servers)
        count_succeeded = "SELECT count(*) FROM runs WHERE own IS NULL AND status = 'succeeded'"
        while conn.execute(count_succeeded).fetchone() != (count,):
            time.sleep(0.1)
        row = conn.execute(
            "SELECT extract(epoch FROM max(finished_at) - min(started_at))::float8 FROM runs WHERE own IS NULL"
        ).fetchone()
        assert row is not None
        return count / float(row[0])


def _put_to_sleep(servers: stand.Stand, conn: psycopg.Connection[Any], count: int) -> datetime:
    """Put `count` workflows to sleep; return the time at which all of them wake."""
    lead = timedelta(seconds=10 + count / 300)
    while True:
        wake_at = datetime.now(UTC) + lead
        queue_flows(servers, conn, "sleeps", wake_at.timestamp(), count)
        count_sleeping = "SELECT count(*) FROM triggers WHERE kind = 'run' AND fire_at >= %s"
        while datetime.now(UTC) < wake_at:
            if conn.execute(count_sleeping, (wake_at - timedelta(seconds=1),)).fetchone() == (count,):
                return wake_at
            time.sleep(0.2)
        lead *= 2  # some workflows started too late to sleep on this machine
        while conn.execute("SELECT count(*) FROM runs WHERE status = 'succeeded'").fetchone() != (count,):
            time.sleep(0.2)
        conn.execute("DELETE FROM runs")


def wake_delays(servers: stand.Stand, count: int, workers: int) -> tuple[float, float]:
    """Return the seconds from the firing of `count` timers until the last and the median workflow finish."""
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        for _ in range(workers):
            worker(stack, servers)
        beat(stack, servers)
        while conn.execute("SELECT count(*) >= %s FROM workers", (workers,)).fetchone() != (True,):
            time.sleep(0.1)
        wake_at = _put_to_sleep(servers, conn, count)
        conn.execute("ANALYZE")
        stand.wait_until(conn, wake_at)
        while conn.execute("SELECT count(*) FROM runs WHERE status = 'succeeded'").fetchone() != (count,):
            time.sleep(1)  # counting takes CPU time from the workers
        row = conn.execute(
            "SELECT extract(epoch FROM max(finished_at) - %(at)s),"
            " extract(epoch FROM percentile_disc(0.5) WITHIN GROUP (ORDER BY finished_at) - %(at)s) FROM runs",
            {"at": wake_at},
        ).fetchone()
        assert row is not None
        return float(row[0]), float(row[1])


def _fan_out_figures(servers: stand.Stand, few: int, many: int) -> list[Figure]:
    reference_rate, rate = (count * backlog_throughput(servers, "fan_out", count, 1) for count in (few, many))
    conditions = f"one workflow, {many} activities at once; reference: {few}"
    return [
        Figure(
            figure="activities of one workflow",
            value=rate,
            unit="/s",
            reference=reference_rate,
            conditions=conditions,
        )
    ]


def _timer_figures(servers: stand.Stand, count: int) -> list[Figure]:
    last, median = wake_delays(servers, count, 2)
    conditions = f"{count} timers fire in one second; two workers"
    return [
        Figure(
            figure="workflows woken, the median has ended after",
            value=median,
            unit="s",
            conditions=conditions,
        ),
        Figure(
            figure="workflows woken, the last has ended after", value=last, unit="s", conditions=conditions
        ),
    ]


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--flows", type=int, default=2000)
    parser.add_argument("--many", type=int, default=5000)
    parser.add_argument("--sleeping", type=int, default=10_000)
    options = parser.parse_args()
    with stand.servers() as servers:
        figures = [
            Figure(
                figure=f"{steps}-step workflows, worker alone",
                value=backlog_throughput(servers, "steps", steps, options.flows),
                unit="/s",
                conditions=f"backlog of {options.flows}, written to the database without client and API",
            )
            for steps in STEPS
        ]
        few, many = options.many // 10, options.many
        figures += _fan_out_figures(servers, few, many) + _timer_figures(servers, options.sleeping)
    report.write(figures)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
