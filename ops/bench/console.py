"""Response times of the web console's pages with many jobs and runs.

    python ops/bench/console.py [--jobs 100000] [--runs 100000] [--calls 40]

The runs are spread over the last day, and one in fifty has failed. There is a live workflow for every 2,000 jobs.
Each page is requested `--calls` times in sequence, each time for a random job or run. The median and the 95th
percentile include all server-side work for the page and the transfer over loopback.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import timedelta
from typing import Any

import httpx
import psycopg
import report
import stand
from report import Figure

from tocsin.ids import format_job_id, run_id
from tocsin.store.schema import days

# A run for each job, and more for the first jobs if there are more runs than jobs.
_RUNS = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, created_at,
                  fired_at, started_at, attempt_started_at, finished_at, http_status, reason, error)
SELECT j.partition_id, j.job_id, r.at, r.status, 'schedule', 1, 1, 'default', 'http', r.at, r.at, r.at, r.at,
       r.at + interval '1 second', CASE r.status WHEN 'failed' THEN 500 ELSE 200 END,
       CASE r.status WHEN 'failed' THEN 'http_status' END,
       CASE r.status WHEN 'failed' THEN 'the target responded with 500, expected 2xx' END
FROM (SELECT partition_id, job_id, row_number() OVER () AS n FROM jobs) j
CROSS JOIN LATERAL (
    SELECT now() - random() * interval '23 hours' - copy * interval '1 microsecond' AS at,
           CASE WHEN (j.n + copy) %% 50 = 0 THEN 'failed' ELSE 'succeeded' END AS status
    FROM generate_series(0, %(runs)s / %(jobs)s) AS copy WHERE copy * %(jobs)s + j.n <= %(runs)s
) r
ORDER BY r.at -- as real runs, which the index of new runs relies on
ON CONFLICT DO NOTHING
"""
_FAILED = """
INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
SELECT partition_id, job_id, scheduled_at, finished_at FROM runs WHERE status = 'failed' ORDER BY finished_at
"""


def fill(conn: psycopg.Connection[Any], jobs: int, runs: int) -> None:
    """Write the jobs, which are due in three hours, and their runs."""
    now = stand.database_now(conn)
    stand.fill(conn, jobs, now + timedelta(hours=3))
    with conn.transaction():
        days.ensure(conn, [days.day_of(now - timedelta(days=days_ago)) for days_ago in range(2)])
        conn.execute(_RUNS, {"jobs": jobs, "runs": runs})
        conn.execute(_FAILED)
    conn.execute("VACUUM ANALYZE")


def _sample(conn: psycopg.Connection[Any], columns: str, table: str) -> list[Any]:
    """Return the rows of random pages of a table, about 10,000."""
    percent = "SELECT least(100, 1e6 / reltuples) FROM pg_class WHERE relname = %s"
    return conn.execute(f"SELECT {columns} FROM {table} TABLESAMPLE SYSTEM (({percent}))", [table]).fetchall()


def start_workflows(http: httpx.Client, count: int) -> list[str]:
    """Start workflows, which stay live because there is no worker; return their runs."""
    address = http.base_url.join("/workflows")
    bodies = ({"workflow": "shop.order", "args": [number]} for number in range(count))
    return [http.post(address, json=body).raise_for_status().json()["runId"] for body in bodies]


def pages(conn: psycopg.Connection[Any], workflows: list[str]) -> dict[str, Callable[[], str]]:
    """Return a function for each page, which returns the path of its next request."""
    keys, names = _sample(conn, "job_id, scheduled_at", "runs"), _sample(conn, "name", "jobs")
    return {
        "Now": lambda: "",
        "Runs": lambda: "runs",
        "Runs, failed": lambda: "runs?tab=failed",
        "Runs, unresolved": lambda: "runs?tab=unresolved",
        "Runs, waiting": lambda: "runs?tab=waiting",
        "Runs, of a job": lambda: f"runs?name={random.choice(names)[0]}",
        "Runs, of an owner": lambda: "runs?owner=billing",
        "Runs, search": lambda: f"runs?q={random.choice(names)[0][:-2]}",
        "Run": lambda: f"runs/{run_id(*random.choice(keys))}",
        "Jobs": lambda: "jobs",
        "Jobs, search": lambda: f"jobs?q={random.choice(names)[0][:-2]}",
        "Jobs, paused": lambda: "jobs?tab=paused",
        "Jobs, failing": lambda: "jobs?tab=failing",
        "Jobs, of an owner": lambda: "jobs?q=owner:billing",
        "Search": lambda: f"search?q={random.choice(names)[0][:-2].upper()}",
        "Job": lambda: f"jobs/{format_job_id(random.choice(keys)[0])}",
        "Workflows": lambda: "workflows",
        "Workflow": lambda: f"runs/{random.choice(workflows)}",
        "Calendar": lambda: "calendar",
        "Calendar, one hour": lambda: "calendar/hour",
    }


def measure(http: httpx.Client, path: Callable[[], str], calls: int) -> tuple[list[float], int]:
    """Return the sorted times of a page in milliseconds, and its largest size in bytes."""
    durations, size = [], 0
    for _ in range(calls + 1):
        started_at = time.perf_counter()
        response = http.get(path()).raise_for_status()
        durations.append((time.perf_counter() - started_at) * 1000)
        size = max(size, len(response.content))
    return sorted(durations[1:]), size  # the first request compiles the template


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=100_000)
    parser.add_argument("--runs", type=int, default=100_000)
    parser.add_argument("--calls", type=int, default=40, help="requests of each page")
    options = parser.parse_args()
    figures = []
    with ExitStack() as stack:
        servers = stack.enter_context(stand.servers())
        conn = stack.enter_context(stand.connect(servers.database))
        fill(conn, options.jobs, options.runs)
        http = stack.enter_context(
            httpx.Client(base_url=f"{stand.api(stack, servers.env())}/ui/", timeout=60)
        )
        workflows = start_workflows(http, max(options.jobs // 2000, 1))
        for name, path in pages(conn, workflows).items():
            durations, size = measure(http, path, options.calls)
            conditions = f"{options.jobs:,} jobs, {options.runs:,} runs; {size / 1000:.0f} kB"
            for share in (0.5, 0.95):
                value = durations[min(int(len(durations) * share), len(durations) - 1)]
                figures.append(
                    Figure(
                        figure=f"{name}, p{share * 100:.0f}", value=value, unit="ms", conditions=conditions
                    )
                )
    report.write(figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
