"""Durable workflows beside DBOS, on the same PostgreSQL: how many a second, and how long one takes.

    python ops/bench/workflows.py [--flows 2000] [--rate 20] [--seconds 10] [--many 5000] [--sleeping 10000]

Workflows of one step and of ten are queued and worked off by one process; then they are started at a steady rate, and
the time from start to finish is noted. After that one workflow with `--many` activities at once, and `--sleeping` timers
that fire in one second.

Needs the extra `bench`: `make bench` installs it.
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
    place: stand.Stand, conn: psycopg.Connection[Any], flow: str, argument: Any, count: int
) -> None:
    """Workflows that wait for a worker, each with its message."""
    task = {"workflow": {"name": f"bench_flows.{flow}", "args": [argument]}}
    definition = JobDocument.model_validate({"name": "bench", "task": task}).document()
    keys = execution.queue_jobs(conn, definition, "workflow", count, f"flow-{time.time()}", 300)
    execution.publish(place.broker, keys, "workflow", workflows="bench_flows")


def worker(stack: ExitStack, place: stand.Stand) -> None:
    """One worker process that knows the workflows."""
    path = os.pathsep.join(filter(None, [str(_HERE), os.environ.get("PYTHONPATH")]))
    env = place.env(TOCSIN_WORKFLOWS="bench_flows", PYTHONPATH=path, TOCSIN_WORKFLOW_SLOTS="200")
    quiet: dict[str, Any] = (
        {} if os.environ.get("BENCH_LOUD") else {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    )
    stand.child(stack, ["-m", "tocsin_cli", "worker"], env, **quiet)


def beat(stack: ExitStack, place: stand.Stand) -> None:
    """A node: what is not executed in place needs one."""
    quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    stand.child(stack, ["-m", "tocsin_cli", "beat"], place.env(), **quiet)


def node_and_worker(stack: ExitStack, place: stand.Stand, conn: psycopg.Connection[Any]) -> None:
    """Start both, and wait until they are ready."""
    beat(stack, place)
    worker(stack, place)
    while conn.execute("SELECT count(*) FROM partitions WHERE owner IS NOT NULL").fetchone() != (1024,):
        time.sleep(0.1)
    while conn.execute("SELECT count(*) FROM workers").fetchone() == (0,):
        time.sleep(0.1)


def worked_off(place: stand.Stand, flow: str, argument: Any, count: int) -> float:
    """Workflows a second, from the first start to the last end."""
    with ExitStack() as stack, stand.connect(place.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        queue_flows(place, conn, flow, argument, count)
        conn.execute("ANALYZE")
        worker(stack, place)
        if flow == "fan_out":
            beat(stack, place)
        ended = "SELECT count(*) FROM runs WHERE own IS NULL AND status = 'succeeded'"
        while conn.execute(ended).fetchone() != (count,):
            time.sleep(0.1)
        row = conn.execute(
            "SELECT extract(epoch FROM max(finished_at) - min(started_at))::float8 FROM runs WHERE own IS NULL"
        ).fetchone()
        assert row is not None
        return count / float(row[0])


def streamed(place: stand.Stand, steps: int, rate: float, seconds: float) -> tuple[float, float]:
    """Started at a steady rate through the whole platform: the median and the 99th percentile of what one takes."""
    settings = Settings(database_url=place.database)
    with ExitStack() as stack, stand.connect(place.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        node_and_worker(stack, place, conn)
        for number in range(WARM_UP + int(rate * seconds)):
            task = {"workflow": {"name": "bench_flows.steps", "args": [steps]}}
            doc = JobDocument.model_validate({"name": f"s{number}", "task": task})
            transactions.at(
                settings.shards,
                0,
                lambda c, _, doc=doc: starting.start(c, doc, "default", starting.IdPolicy(), RETENTION),
            )
            time.sleep(1 / rate)
        live = "SELECT count(*) FROM runs WHERE status NOT IN ('succeeded', 'failed')"
        while conn.execute(live).fetchone() != (0,):
            time.sleep(0.1)
        row = conn.execute(
            "SELECT percentile_cont(ARRAY[0.5, 0.99]) WITHIN GROUP (ORDER BY extract(epoch FROM r.finished_at - r.created_at))"
            " FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE substr(j.name, 2)::int >= %s",
            (WARM_UP,),
        ).fetchone()
        assert row is not None
        return float(row[0][0]), float(row[0][1])


def client_latencies(place: stand.Stand, rate: float, seconds: float) -> list[Figure]:
    """Measure how long `tocsin.Client` waits for a result and for a query."""
    delays: dict[str, list[float]] = defaultdict(list)
    count = int(rate * seconds)
    with ExitStack() as stack, stand.connect(place.database) as conn:
        node_and_worker(stack, place, conn)
        client = stack.enter_context(Client(stand.api(stack, place.env())))
        waiting = client.start_workflow("bench_flows.waits")
        for _ in range(WARM_UP + count):
            called_at = time.time()
            run = client.start_workflow("bench_flows.steps", 1).wait()
            assert run.status == "succeeded"
            delays["from start to result"].append(time.time() - called_at)
            delays["from end to result"].append(time.time() - run.finished_at.timestamp())
            time.sleep(1 / rate)
            called_at = time.time()
            assert waiting.query("status") == "open"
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


def _asleep(place: stand.Stand, conn: psycopg.Connection[Any], count: int) -> datetime:
    """Have as many workflows sleep; the instant at which all of them wake."""
    lead = timedelta(seconds=10 + count / 300)
    while True:
        at = datetime.now(UTC) + lead
        queue_flows(place, conn, "sleeps", at.timestamp(), count)
        asleep = "SELECT count(*) FROM triggers WHERE kind = 'run' AND fire_at >= %s"
        while datetime.now(UTC) < at:
            if conn.execute(asleep, (at - timedelta(seconds=1),)).fetchone() == (count,):
                return at
            time.sleep(0.2)
        lead *= 2  # on this machine some were told too late to sleep at all
        while conn.execute("SELECT count(*) FROM runs WHERE status = 'succeeded'").fetchone() != (count,):
            time.sleep(0.2)
        conn.execute("DELETE FROM runs")


def woken(place: stand.Stand, count: int, workers: int) -> tuple[float, float]:
    """Seconds from the instant at which `count` timers fire to the last workflow's end, and to the median's."""
    with ExitStack() as stack, stand.connect(place.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, workflow_events, workflow_inbox, workflow_jobs")
        for _ in range(workers):
            worker(stack, place)
        beat(stack, place)
        while conn.execute("SELECT count(*) >= %s FROM workers", (workers,)).fetchone() != (True,):
            time.sleep(0.1)
        at = _asleep(place, conn, count)
        conn.execute("ANALYZE")
        stand.wait_until(conn, at)
        while conn.execute("SELECT count(*) FROM runs WHERE status = 'succeeded'").fetchone() != (count,):
            time.sleep(1)  # counting takes CPU time from the workers
        row = conn.execute(
            "SELECT extract(epoch FROM max(finished_at) - %(at)s),"
            " extract(epoch FROM percentile_disc(0.5) WITHIN GROUP (ORDER BY finished_at) - %(at)s) FROM runs",
            {"at": at},
        ).fetchone()
        assert row is not None
        return float(row[0]), float(row[1])


def dbos(place: stand.Stand, count: int, steps: int, rate: float, seconds: float) -> dict[str, float]:
    """The same of DBOS."""
    name = f"dbos_{steps}"
    with stand.connect(place.database) as conn:
        conn.execute(f'CREATE DATABASE "{name}"')
    database = urlsplit(place.database)._replace(scheme="postgresql", path=f"/{name}").geturl()
    command = [
        sys.executable,
        str(_HERE / "dbos_flows.py"),
        str(count),
        str(steps),
        str(rate),
        str(seconds),
        database,
    ]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=900, check=True)
    seen: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
    return seen


def _at_once(place: stand.Stand, few: int, many: int) -> list[Figure]:
    slow, fast = (count * worked_off(place, "fan_out", count, 1) for count in (few, many))
    words = f"one workflow, {many} activities at once; reference: {few}"
    return [
        Figure(figure="activities of one workflow", value=fast, unit="/s", reference=slow, conditions=words)
    ]


def _woken(place: stand.Stand, count: int) -> list[Figure]:
    last, median = woken(place, count, 2)
    words = f"{count} timers fire in one second; two workers"
    return [
        Figure(
            figure="workflows woken, the median has ended after", value=median, unit="s", conditions=words
        ),
        Figure(figure="workflows woken, the last has ended after", value=last, unit="s", conditions=words),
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
    with stand.servers() as place:
        for steps in (1, 10):
            theirs = dbos(place, options.flows, steps, options.rate, options.seconds)
            mine = worked_off(place, "steps", steps, options.flows)
            median, most = streamed(place, steps, options.rate, options.seconds)
            words = f"{options.flows} of {steps} steps; reference: DBOS"
            slow = f"{options.rate:g} a second started, {steps} steps; reference: DBOS"
            figures += [
                Figure(figure=f"workflows of {steps}", value=mine, unit="/s", reference=theirs["rate"], conditions=words),
                Figure(figure=f"workflow of {steps}, median", value=median * 1000, unit="ms", reference=theirs["p50"] * 1000, conditions=slow),
                Figure(figure=f"workflow of {steps}, p99", value=most * 1000, unit="ms", reference=theirs["p99"] * 1000, conditions=slow),
            ]  # fmt: skip
        figures += client_latencies(place, options.rate, options.seconds)
        few, many = options.many // 10, options.many
        figures += _at_once(place, few, many) + _woken(place, options.sleeping)
    report.write(figures)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
