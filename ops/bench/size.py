"""Cost of schedules that are not due: every figure is measured with few jobs, then with many, in one run.

    python ops/bench/size.py [--jobs 10000000] [--small 10000] [--due 100000] [--loaders 2]

The idle jobs are due within the next month. For each size, the benchmark measures:

- the rate at which a node fires `--due` jobs with the same scheduled time;
- the lateness of 1,000 jobs per second for ten seconds, by the database's clock;
- the time to the first confirm of a node that starts with a backlog;
- the API's response times for GET /jobs/{id} and for a page of a job's runs;
- the time to scrape a node's metrics;
- the CPU use of the database with an idle node.

The reference of each figure with many jobs is the same figure with few.
"""

from __future__ import annotations

import argparse
import json
import random
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

import psycopg
import report
import stand
import usage
from report import Figure

from tests.support.ports import reserve_port
from tocsin.ids import format_job_id
from tocsin.store import state
from tocsin.store.shards import connect

_CHILD = str(Path(__file__).with_name("emission_child.py"))
_LOADER = str(Path(__file__).with_name("load.py"))
_CALLS = 500
_STREAM_SECONDS = 10


def load(servers: stand.Stand, count: int, loaders: int, name: str) -> float:
    """Insert idle jobs with several processes; return the duration in seconds."""
    started_at = time.monotonic()
    with ExitStack() as stack:
        command = [_LOADER, str(-(-count // loaders)), name]
        processes = [stand.child(stack, [*command, str(n)], servers.env()) for n in range(loaders)]
        if any(process.wait() for process in processes):
            raise SystemExit("a loader failed")
    return time.monotonic() - started_at


def fire(
    servers: stand.Stand, conn: psycopg.Connection[Any], counts: list[int], name: str, lead: float
) -> dict[str, Any]:
    """Measure a node that fires `counts[n]` jobs in second n; allow `lead` extra seconds to create them."""
    total = sum(counts)
    scheduled_at = stand.later(conn, lead + total / 8_000)
    for second, count in enumerate(counts):
        stand.fill(
            conn,
            count,
            scheduled_at + timedelta(seconds=second),
            every="1000h",
            name=f"{name}-{second}",
            analyze=False,
        )
    with ExitStack() as stack:
        process = stand.child(stack, [_CHILD, "node", str(total)], servers.env(), stdout=subprocess.PIPE)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        if (remaining := (scheduled_at - stand.database_now(conn)).total_seconds()) < 1:
            raise SystemExit(f"Creating the jobs took too long, {remaining:.0f} s are left; raise --lead")
        result: dict[str, Any] = json.loads(process.stdout.readline())
        result["rss"] = usage.resident(process.pid, "VmHWM")
    result["rate"] = total / (result["last"] - scheduled_at.timestamp())
    (result["p99"],) = conn.execute(
        "SELECT percentile_disc(0.99) WITHIN GROUP (ORDER BY extract(epoch FROM fired_at - scheduled_at)::float8)"
        " FROM runs WHERE scheduled_at >= %s",
        (scheduled_at,),
    ).fetchone()  # type: ignore[misc]
    # Without a worker the runs would stay queued, and the next node would republish and count them.
    conn.execute("UPDATE runs SET status = 'succeeded', finished_at = fired_at WHERE status = 'queued'")
    return result


def first_firing(servers: stand.Stand, conn: psycopg.Connection[Any], name: str) -> float:
    """Return the seconds from the start of a node with a backlog to its first confirm."""
    stand.fill(conn, 1000, stand.database_now(conn), every="1000h", name=name)
    with ExitStack() as stack:
        started_at = time.time()
        process = stand.child(stack, [_CHILD, "node", "1000"], servers.env(), stdout=subprocess.PIPE)
        assert process.stdout is not None
        process.stdout.readline()
        return float(json.loads(process.stdout.readline())["first"]) - started_at


def rest(servers: stand.Stand, seconds: float) -> float:
    """Return PostgreSQL's CPU use, in percent of one core, while a node has nothing to fire."""
    with ExitStack() as stack:
        stand.child(stack, ["-m", "beatshard"], servers.env())
        time.sleep(5.0)
        meter = usage.Meter({"postgres": servers.postgres_pid})
        meter.start()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(1.0)
            meter.sample()
        return meter.seconds()["postgres"] / seconds * 100


def calls(servers: stand.Stand, conn: psycopg.Connection[Any]) -> tuple[float, float]:
    """Return the p99 in milliseconds of sequential requests for a random job, and for a page of its runs."""
    import httpx

    ids = [row[0] for row in conn.execute("SELECT job_id FROM jobs TABLESAMPLE SYSTEM_ROWS(2000)").fetchall()]
    with ExitStack() as stack:
        http = stack.enter_context(httpx.Client(base_url=stand.api(stack, servers.env())))
        figures = []
        for path in ("/jobs/{}", "/jobs/{}/runs"):
            durations = []
            for job_id in random.sample(ids, min(_CALLS, len(ids))):
                started_at = time.perf_counter()
                http.get(path.format(format_job_id(job_id))).raise_for_status()
                durations.append((time.perf_counter() - started_at) * 1000)
            figures.append(sorted(durations)[int(len(durations) * 0.99)])
    return figures[0], figures[1]


def scrapes(servers: stand.Stand) -> tuple[float, float]:
    """Return the milliseconds of the slowest of 50 scrapes of a node, and of reading the state from the store."""
    import httpx

    address = f"127.0.0.1:{reserve_port()}"
    durations = []
    with ExitStack() as stack:
        stand.child(stack, ["-m", "beatshard"], servers.env(TOCSIN_METRICS=address))
        http = stack.enter_context(httpx.Client(base_url=f"http://{address}"))
        stand.wait_ready(f"http://{address}")
        while "tocsin_partitions{" not in http.get("/metrics").text:
            time.sleep(0.1)
        for _ in range(50):
            started_at = time.perf_counter()
            http.get("/metrics").raise_for_status()
            durations.append((time.perf_counter() - started_at) * 1000)
    with connect(servers.database, session=state.SESSION) as conn:
        started_at = time.perf_counter()
        state.read_shard(conn, range(1024), 7)
        return max(durations), (time.perf_counter() - started_at) * 1000


def measure(
    servers: stand.Stand, conn: psycopg.Connection[Any], options: argparse.Namespace, name: str
) -> dict[str, tuple[float, str]]:
    """Measure every figure at the current size; return the values with their units."""
    conn.execute("VACUUM ANALYZE jobs, triggers, runs")
    burst = fire(servers, conn, [options.due], f"{name}-burst", options.lead)
    stream = fire(servers, conn, [options.stream] * _STREAM_SECONDS, f"{name}-stream", options.lead)
    read, page = calls(servers, conn)
    scrape, state_read = scrapes(servers)
    return {
        "firing rate": (burst["rate"], "runs/s"),
        "firing lateness p99": (stream["p99"] * 1000, "ms"),
        "node start to first confirm": (first_firing(servers, conn, f"{name}-first"), "s"),
        "node memory, peak": (max(burst["rss"], stream["rss"]), "MiB"),
        "GET /jobs/{id} p99": (read, "ms"),
        "GET /jobs/{id}/runs p99": (page, "ms"),
        "metrics of a node, slowest scrape": (scrape, "ms"),
        "state read for them": (state_read, "ms"),
        "PostgreSQL at rest": (rest(servers, options.rest), "% of a core"),
    }


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=10_000_000)
    parser.add_argument("--small", type=int, default=10_000)
    parser.add_argument("--due", type=int, default=100_000)
    parser.add_argument("--loaders", type=int, default=2)
    parser.add_argument("--stream", type=int, default=1000, help="jobs per second")
    parser.add_argument("--rest", type=float, default=20.0, help="seconds")
    parser.add_argument("--lead", type=float, default=20.0, help="extra seconds to create the jobs")
    options = parser.parse_args()
    with stand.servers() as servers, stand.connect(servers.database) as conn:
        conn.execute("CREATE EXTENSION IF NOT EXISTS tsm_system_rows")
        load(servers, options.small, 1, "few")
        few = measure(servers, conn, options, "few")
        load_seconds = load(servers, options.jobs - options.small, options.loaders, "many")
        (size,) = conn.execute(
            "SELECT pg_total_relation_size('jobs') + pg_total_relation_size('triggers')"
        ).fetchone()  # type: ignore[misc]
        (rows,) = conn.execute("SELECT count(*) FROM jobs").fetchone()  # type: ignore[misc]
        many = measure(servers, conn, options, "many")
    conditions = f"{rows:,} jobs; reference: {options.small:,}"
    figures = [
        Figure(figure="loading", value=(options.jobs - options.small) / load_seconds, unit="jobs/s", conditions=f"{load_seconds:.0f} s"),
        Figure(figure="job and trigger with indexes", value=size / rows, unit="bytes", conditions=f"{rows:,} jobs"),
    ]  # fmt: skip
    figures += [
        Figure(figure=name, value=value, unit=unit, reference=few[name][0], conditions=conditions)
        for name, (value, unit) in many.items()
    ]
    report.write(figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
