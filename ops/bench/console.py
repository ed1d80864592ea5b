"""Data set of `size.py`, and the pages of the web console that are timed on it.

The runs are spread over the last day, and one in fifty has failed. The times of a page include all server-side work
and the transfer over loopback.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import httpx
import psycopg
import stand

from tocsin.ids import format_job_id, new_job_id, partition_of, run_id
from tocsin.model.job import JobDocument
from tocsin.store.jobs.creation import spec_id_of, spec_of
from tocsin.store.schema import days
from tocsin.store.shards.arrays import array

BATCH = 1000  # workflows per request
_LOADERS, _CHUNK = 2, 20_000
_TASK = {"http": {"url": "http://127.0.0.1:9/", "method": "GET"}}
_JOBS = """
WITH written AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, spec_id, task_kind, tier, timeout_us,
                      overlap, max_running, queue_limit)
    SELECT partition_id, job_id, 'default', name, 'bench', %(definition)s, %(spec)s, 'http', 'default', 60000000,
           'allow', 1, 100
    FROM unnest(%(partitions)s::int2[], %(ids)s::uuid[], %(names)s::text[]) AS new (partition_id, job_id, name)
    RETURNING partition_id, job_id
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, spec_id)
SELECT partition_id, %(due)s, job_id, %(due)s, 'schedule', 1, %(spec)s FROM written
"""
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
ORDER BY r.at -- as real runs
ON CONFLICT DO NOTHING
"""
_FAILED = """
INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
SELECT partition_id, job_id, scheduled_at, finished_at FROM runs WHERE status = 'failed' ORDER BY finished_at
"""


def fill(url: str, jobs: int, runs: int) -> None:
    """Write the jobs, which are due in three hours, and their runs."""
    with stand.connect(url) as conn, ProcessPoolExecutor(_LOADERS) as loaders:
        now = stand.database_now(conn)
        due = now + timedelta(hours=3)
        schedule = {"every": "1h", "anchor": due.isoformat()}
        job = JobDocument.model_validate({"name": "idle", "schedule": schedule, "task": _TASK})
        assert job.schedule is not None
        spec = spec_of(job.schedule, job.catch_up)
        conn.execute("INSERT INTO specs VALUES (%s, %s)", (spec_id_of(spec), json.dumps(spec)))
        chunks = [range(first, min(first + _CHUNK, jobs)) for first in range(0, jobs, _CHUNK)]
        ((search_index,),) = conn.execute("SELECT pg_get_indexdef('jobs_search'::regclass)").fetchall()
        conn.execute("DROP INDEX jobs_search")  # building it afterwards takes a fraction of the time
        list(loaders.map(partial(_copy_jobs, url, json.dumps(job.document()), spec_id_of(spec), due), chunks))
        days.ensure(conn, [days.day_of(now - timedelta(days=days_ago)) for days_ago in range(2)])
        indexing = loaders.submit(_execute, url, search_index)
        conn.execute(_RUNS, {"jobs": jobs, "runs": runs})
        conn.execute(_FAILED)
        indexing.result()
        conn.execute("VACUUM ANALYZE")


def _execute(url: str, statement: str) -> None:
    with stand.connect(url) as conn:
        conn.execute(statement)


def _copy_jobs(url: str, definition: str, spec_id: int, due: datetime, numbers: range) -> None:
    """Write jobs and their triggers as the API would have stored them, which would take it hours."""
    names = [f"idle-{number}" for number in numbers]
    created_times = (due - timedelta(days=1) + timedelta(milliseconds=number) for number in numbers)
    job_ids = [new_job_id("default", name, at) for name, at in zip(names, created_times, strict=True)]
    keys = {"partitions": array([partition_of(job_id) for job_id in job_ids]), "ids": array(job_ids)}
    with stand.connect(url) as conn:
        conn.execute(_JOBS, {**keys, "names": names, "definition": definition, "spec": spec_id, "due": due})


def _sample(conn: psycopg.Connection[Any], columns: str, table: str) -> list[Any]:
    """Return about 10,000 rows from random pages of a table, without the stand's old runs, which have no job."""
    percent = "SELECT least(100, 1e6 / reltuples) FROM pg_class WHERE relname = %s"
    sample = f"SELECT {columns} FROM {table} TABLESAMPLE SYSTEM (({percent}))"
    has_job = "(partition_id, job_id) IN (SELECT partition_id, job_id FROM jobs)"
    return conn.execute(f"{sample} WHERE {has_job}", [table]).fetchall()


def start_workflows(http: httpx.Client, count: int) -> list[str]:
    """Start workflows, which stay live because there is no worker; return their runs."""
    address, runs = http.base_url.join("/workflows/batch"), []
    for first in range(0, count, BATCH):
        items = [
            {"workflow": "shop.order", "args": [number]} for number in range(count)[first : first + BATCH]
        ]
        results = http.post(address, json={"items": items}).raise_for_status().json()["items"]
        runs += [result["body"]["runId"] for result in results]
    return runs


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


def measure(http: httpx.Client, path: Callable[[], str], calls: int) -> list[float]:
    """Return the sorted times of a page in milliseconds."""
    durations = []
    for _ in range(calls + 1):
        started_at = time.perf_counter()
        http.get(path()).raise_for_status()
        durations.append((time.perf_counter() - started_at) * 1000)
    return sorted(durations[1:])  # the first request compiles the template
