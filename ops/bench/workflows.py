"""Throughput and latency of durable workflows, compared with DBOS on the same PostgreSQL.

    python ops/bench/workflows.py [--flows 2000] [--rate 20] [--seconds 10] [--many 5000] [--sleeping 10000]

One process executes a backlog of workflows with one activity, and with ten. The same workflows are then started at a
steady rate and timed from start to finish. The last two measurements are one workflow with `--many` concurrent
activities, and `--sleeping` timers that fire in the same second.

Requires the `bench` extra, which `make bench` installs.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import execution
import psycopg
import report
import stand
from report import Figure

from tocsin import Client
from tocsin.config.settings import Settings
from tocsin.model.job import JobDocument
from tocsin.store.shards import transactions
from tocsin.store.workflows import starting

_HERE = Path(__file__).parent
WARM_UP = 10  # workflows that are not measured
RETENTION = timedelta(days=30)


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


def steady_latencies(servers: stand.Stand, steps: int, rate: float, seconds: float) -> tuple[float, float]:
    """Start workflows at a steady rate through the whole platform; return their median and p99 duration."""
    settings = Settings(database_url=servers.database)
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        node_and_worker(stack, servers, conn)
        for number in range(WARM_UP + int(rate * seconds)):
            task = {"workflow": {"name": "bench_flows.steps", "args": [steps]}}
            doc = JobDocument.model_validate({"name": f"s{number}", "task": task})
            transactions.at(
                settings.shards,
                0,
                lambda c, _, doc=doc: starting.start(c, doc, "default", starting.IdPolicy(), RETENTION),
            )
            time.sleep(1 / rate)
        count_active = "SELECT count(*) FROM runs WHERE status NOT IN ('succeeded', 'failed')"
        while conn.execute(count_active).fetchone() != (0,):
            time.sleep(0.1)
        row = conn.execute(
            "SELECT percentile_cont(ARRAY[0.5, 0.99]) WITHIN GROUP (ORDER BY extract(epoch FROM r.finished_at - r.created_at))"
            " FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE substr(j.name, 2)::int >= %s",
            (WARM_UP,),
        ).fetchone()
        assert row is not None
        return float(row[0][0]), float(row[0][1])


def client_latencies(servers: stand.Stand, rate: float, seconds: float) -> list[Figure]:
    """Measure how long `tocsin.Client` waits for a result and for a query."""
    delays: dict[str, list[float]] = defaultdict(list)
    count = int(rate * seconds)
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        node_and_worker(stack, servers, conn)
        client = stack.enter_context(Client(stand.api(stack, servers.env())))
        handle = client.start_workflow("bench_flows.waits")
        for _ in range(WARM_UP + count):
            called_at = time.time()
            run = client.start_workflow("bench_flows.steps", 1).wait()
            assert run.status == "succeeded"
            delays["from start to result"].append(time.time() - called_at)
            delays["from end to result"].append(time.time() - run.finished_at.timestamp())
            time.sleep(1 / rate)
            called_at = time.time()
            assert handle.query("status") == "open"
            delays["query"].append(time.time() - called_at)
            time.sleep(1 / rate)
    return [
        Figure(
            figure=f"client, {name}, {label}",
            value=sorted(values[WARM_UP:])[int(count * share)] * 1000,
            unit="ms",
            conditions=f"{count} calls through the API",
        )
        for name, values in delays.items()
        for label, share in (("median", 0.5), ("p99", 0.99))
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


def dbos(servers: stand.Stand, count: int, steps: int, rate: float, seconds: float) -> dict[str, float]:
    """Measure the throughput and latency of the equivalent DBOS workflows."""
    name = f"dbos_{steps}"
    with stand.connect(servers.database) as conn:
        conn.execute(f'CREATE DATABASE "{name}"')
    database = urlsplit(servers.database)._replace(scheme="postgresql", path=f"/{name}").geturl()
    command = [
        sys.executable,
        str(_HERE / "dbos_flows.py"),
        str(count),
        str(steps),
        str(rate),
        str(seconds),
        database,
    ]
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
    parser.add_argument("--rate", type=float, default=20)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--many", type=int, default=5000)
    parser.add_argument("--sleeping", type=int, default=10_000)
    options = parser.parse_args()
    figures = []
    with stand.servers() as servers:
        for steps in (1, 10):
            dbos_result = dbos(servers, options.flows, steps, options.rate, options.seconds)
            throughput = backlog_throughput(servers, "steps", steps, options.flows)
            median, p99 = steady_latencies(servers, steps, options.rate, options.seconds)
            conditions = f"{options.flows} of {steps} steps; reference: DBOS"
            latency_conditions = f"{options.rate:g} a second started, {steps} steps; reference: DBOS"
            figures += [
                Figure(figure=f"workflows of {steps}", value=throughput, unit="/s", reference=dbos_result["rate"], conditions=conditions),
                Figure(figure=f"workflow of {steps}, median", value=median * 1000, unit="ms", reference=dbos_result["p50"] * 1000, conditions=latency_conditions),
                Figure(figure=f"workflow of {steps}, p99", value=p99 * 1000, unit="ms", reference=dbos_result["p99"] * 1000, conditions=latency_conditions),
            ]  # fmt: skip
        figures += client_latencies(servers, options.rate, options.seconds)
        few, many = options.many // 10, options.many
        figures += _fan_out_figures(servers, few, many) + _timer_figures(servers, options.sleeping)
    report.write(figures)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
