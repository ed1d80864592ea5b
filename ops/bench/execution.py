"""Backlogs for the benchmarks of workers: queued runs with their messages, and the rate at which they finish."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime
from typing import Any

import psycopg

from tocsin.clock import to_micros
from tocsin.config.queues import queue_name
from tocsin.config.settings import Settings
from tocsin.ids import RunKey, new_job_id, partition_of
from tocsin.model.job import JobDocument
from tocsin_tasks.app import make_app


def queue_runs(
    conn: psycopg.Connection[Any], kind: str, url: str, count: int, name: str = "job"
) -> list[RunKey]:
    """Create HTTP or no-op jobs with one queued run each, as at the top of an hour."""
    http = {"http": {"url": url, "method": "GET"}}
    definition = JobDocument.model_validate({"name": "bench", "task": http}).document()
    if kind == "noop":
        definition["task"] = {"noop": {}}
    return queue_jobs(conn, definition, "http", count, name)


def queue_jobs(
    conn: psycopg.Connection[Any],
    definition: dict[str, Any],
    kind: str,
    count: int,
    name: str,
    seconds: int = 60,
) -> list[RunKey]:
    """Create jobs from `definition` with one queued run each; `seconds` is their timeout."""
    scheduled_at = datetime.now(UTC)
    ids = [new_job_id("default", f"{name}-{n}", scheduled_at) for n in range(count)]
    arrays = ([partition_of(i) for i in ids], ids, [f"{name}-{n}" for n in range(count)])
    conn.execute(
        "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, task_kind, tier, timeout_us,"
        " overlap, max_running, queue_limit) SELECT p, j, 'default', n, 'bench', %s, %s, 'default', %s,"
        " 'allow', 1, 100 FROM unnest(%s::int2[], %s::uuid[], %s::text[]) AS k (p, j, n)",
        (json.dumps(definition), kind, seconds * 1_000_000, *arrays),
    )
    conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,"
        " fired_at) SELECT partition_id, job_id, %s, 'queued', 'schedule', 1, 1, tier, task_kind, clock_timestamp()"
        " FROM jobs WHERE name LIKE %s",
        (scheduled_at, f"{name}-%"),
    )
    return [RunKey(i, to_micros(scheduled_at)) for i in ids]


def publish(broker_url: str, keys: list[RunKey], kind: str = "http", **settings: Any) -> None:
    """Publish one message per run, as an ordinary Celery client does."""
    app = make_app(Settings(broker_url=broker_url, **settings))
    with app.connection_for_write() as connection:
        connection.connect()
        app.declare(connection)
    with app.producer_pool.acquire(block=True) as producer:
        for key in keys:
            app.send_task(
                f"tocsin.run.{kind}",
                args=[str(key), 1],
                task_id=str(key),
                queue=queue_name("default", kind=kind),
                producer=producer,
            )


def measure(conn: psycopg.Connection[Any], count: int) -> tuple[float, float]:
    """Wait for all runs; return their rate and the seconds from first start to last finish (database clock)."""
    while conn.execute("SELECT count(*) FROM runs WHERE finished_at IS NOT NULL").fetchone() != (count,):
        time.sleep(0.2)
    ((seconds,),) = conn.execute(
        "SELECT extract(epoch FROM max(finished_at) - min(started_at))::float8 FROM runs"
    ).fetchall()
    return count / seconds, seconds
