"""Throughput and latency of durable workflows, compared with DBOS on the same PostgreSQL.

    python ops/bench/workflows.py [--flows 2000] [--seconds 10] [--many 5000] [--sleeping 10000]

Workflows with one activity, and with ten, are started through each system's client and timed until the result is
back. For tocsin alone: a worker's rate with a backlog, queries, one workflow with `--many` concurrent activities, and
`--sleeping` timers that fire in the same second.

Requires the `bench` extra, which `make bench` installs.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import callers
import execution
import psycopg
import report
import stand
from report import Figure

from tocsin import Client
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


def node_and_worker(stack: ExitStack, servers: stand.Stand, conn: psycopg.Connection[Any]) -> None:
    """Start a node and a worker, and wait until both are ready."""
    beat(stack, servers)
    worker(stack, servers)
    while conn.execute("SELECT count(*) FROM partitions WHERE owner IS NOT NULL").fetchone() != (1024,):
        time.sleep(0.1)
    while conn.execute("SELECT count(*) FROM workers").fetchone() == (0,):
        time.sleep(0.1)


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


def client_figures(servers: stand.Stand, seconds: float) -> list[Figure]:
    """Measure workflows and queries through `tocsin.Client`, and the same workflows with DBOS."""
    references = {steps: dbos(servers, steps, seconds) for steps in STEPS}
    figures = []
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        node_and_worker(stack, servers, conn)
        client = stack.enter_context(Client(stand.api(stack, servers.env())))

        def call(steps: int) -> None:
            assert client.start_workflow("bench_flows.steps", steps).result() == steps

        for steps, reference in references.items():
            result = callers.measure(partial(call, steps), seconds)
            name = f"{steps}-step workflow, start to result"
            figures += [
                Figure(figure=f"{name}, median", value=result["p50"] * 1000, unit="ms", reference=reference["p50"] * 1000, conditions="one caller; reference: DBOS; lower is better"),
                Figure(figure=f"{name}, p99", value=result["p99"] * 1000, unit="ms", reference=reference["p99"] * 1000, conditions="one caller; reference: DBOS; lower is better"),
                Figure(figure=f"{name}, rate", value=result["rate"], unit="/s", reference=reference["rate"], conditions=f"{callers.CALLERS} callers; reference: DBOS; higher is better"),
            ]  # fmt: skip
        result = callers.measure(partial(client.start_workflow("bench_flows.waits").query, "status"), seconds)
    return [
        *figures,
        Figure(figure="query, median", value=result["p50"] * 1000, unit="ms", conditions="one caller"),
    ]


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


def dbos(servers: stand.Stand, steps: int, seconds: float) -> dict[str, float]:
    """Measure the throughput and latency of the equivalent DBOS workflows."""
    name = f"dbos_{steps}"
    with stand.connect(servers.database) as conn:
        conn.execute(f'CREATE DATABASE "{name}"')
    database = urlsplit(servers.database)._replace(scheme="postgresql", path=f"/{name}").geturl()
    command = [sys.executable, str(_HERE / "dbos_flows.py"), str(steps), str(seconds), database]
    process = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=900, check=True)
    result: dict[str, float] = json.loads(process.stdout.splitlines()[-1])
    return result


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
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--many", type=int, default=5000)
    parser.add_argument("--sleeping", type=int, default=10_000)
    options = parser.parse_args()
    with stand.servers() as servers:
        figures = client_figures(servers, options.seconds)
        figures += [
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
