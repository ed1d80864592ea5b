"""Comparison of tocsin with other schedulers and workers: entries sent and no-op runs executed per second.

    python ops/bench/peers.py [--entries 5000] [--runs 20000] [--slow 2000]

Sending: celery beat (in memory), RedBeat (Redis), APScheduler (PostgreSQL), and a tocsin node with the same number
of due entries, each committed as a run and confirmed by the broker. Executing: Celery's solo and prefork pools
without any tracking, Procrastinate and DBOS on the same PostgreSQL (`--slow` jobs each), and a tocsin worker with
claim, finish and history. All are measured in one run on the same servers: PostgreSQL with fsync, RabbitMQ, Redis.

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
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import emission
import execution
import report
import stand
from report import Figure

from tocsin.embedded import EmbeddedBroker

_HERE = Path(__file__).parent


def peer(servers: stand.Stand, redis: str, peer_name: str, count: int) -> tuple[float, str]:
    """Measure a peer in its own process and database; return its rate and the conditions."""
    name = f"peer_{peer_name}"
    with stand.connect(servers.database) as conn:
        conn.execute(f'CREATE DATABASE "{name}"')
    database = urlsplit(servers.database)._replace(scheme="postgresql", path=f"/{name}").geturl()
    command = [
        sys.executable,
        str(_HERE / "peer_child.py"),
        peer_name,
        str(count),
        database,
        servers.broker,
        redis,
    ]
    process = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=600, check=True)
    result = json.loads(process.stdout.splitlines()[-1])
    return result["rate"], f"{count} · {result['conditions']}"


def celery_pool(servers: stand.Stand, pool: str, count: int, directory: Path) -> float:
    """Return a Celery worker's no-op tasks per second, from the first task to the last."""
    from celery import Celery

    file = directory / pool
    with ExitStack() as stack:
        client = stack.enter_context(Celery(broker=servers.broker))
        client.control.purge()  # the schedulers have sent their entries to the same queue
        with client.producer_pool.acquire(block=True) as producer:
            for _ in range(count):
                client.send_task("noop", producer=producer, ignore_result=True)
        env = {**os.environ, "PEER_BROKER": servers.broker, "PEER_FILE": str(file), "PYTHONPATH": str(_HERE)}
        command = ["-m", "celery", "-A", "peer_celery", "worker", "-P", pool, "-c", str(os.cpu_count())]
        options = ["--without-gossip", "--without-mingle", "--without-heartbeat", "-l", "ERROR"]
        stand.child(stack, [*command, *options], env, stdout=subprocess.DEVNULL)
        started_at = _size(file, 1)
        return (count - 1) / (_size(file, count) - started_at)


def _size(file: Path, size: int) -> float:
    """Wait until the file has `size` bytes; return the performance counter at that moment."""
    while not file.exists() or file.stat().st_size < size:
        time.sleep(0.002)
    return time.perf_counter()


_WORKER = (str(_HERE / "noop_worker.py"),)
_BARE = (str(_HERE / "bare_worker.py"),)


def tocsin_worker(servers: stand.Stand, kind: str, count: int, command: tuple[str, ...] = _WORKER) -> float:
    """Return the tracked runs per second of one worker process."""
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, attempts, run_outputs, gaps")
        emission.purge(servers)
        _, url = stand.target(stack)
        keys = execution.queue_runs(conn, kind, url, count)
        conn.execute("ANALYZE")
        execution.publish(servers.broker, keys)
        options: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        stand.child(stack, list(command), servers.env(TOCSIN_CLAIM_BATCH="200"), **options)
        return execution.measure(conn, count)[0]


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--entries", type=int, default=5000)
    parser.add_argument("--runs", type=int, default=20_000)
    parser.add_argument("--slow", type=int, default=2000)
    options = parser.parse_args()
    with stand.servers() as servers, EmbeddedBroker() as redis:
        figures = _sending(servers, redis.url, options) + _executing(servers, redis.url, options)
    report.write(figures)
    return 0


def _sending(servers: stand.Stand, redis: str, options: argparse.Namespace) -> list[Figure]:
    result, scheduled_at = emission.measure(servers, "node", options.entries, 20.0)
    emission.purge(servers)
    node_rate = emission.rate(result, scheduled_at)
    figures = [
        Figure(
            figure="tocsin node, entries sent", value=node_rate, unit="/s", conditions=f"{options.entries}"
        )
    ]
    for peer_name in ("beat", "redbeat", "apscheduler"):
        value, conditions = peer(servers, redis, peer_name, options.entries)
        figures.append(
            Figure(
                figure=f"{peer_name}, entries sent",
                value=value,
                unit="/s",
                reference=node_rate,
                conditions=conditions,
            )
        )
    return figures


def _executing(servers: stand.Stand, redis: str, options: argparse.Namespace) -> list[Figure]:
    solo = celery_pool(servers, "solo", options.runs, report.scratch())
    prefork = celery_pool(servers, "prefork", options.runs, report.scratch())
    noop = tocsin_worker(servers, "noop", options.runs)
    bare = tocsin_worker(servers, "noop", options.runs, _BARE)
    http = tocsin_worker(servers, "http", options.runs // 2)
    figures = [
        Figure(figure="tocsin worker, no-op runs", value=noop, unit="/s", reference=solo,
               conditions=f"{options.runs} · tracked; reference: Celery solo"),
        Figure(figure="tocsin worker beside a bare loop", value=noop, unit="/s", reference=bare,
               conditions=f"{options.runs} · no-op runs; the same statements and messages, nothing else"),
        Figure(figure="tocsin worker, HTTP runs", value=http, unit="/s", reference=solo,
               conditions=f"{options.runs // 2} · tracked; reference: Celery solo, no-op"),
        Figure(figure="celery solo, no-op tasks", value=solo, unit="/s", conditions=f"{options.runs} · untracked"),
        Figure(figure="celery prefork, no-op tasks", value=prefork, unit="/s", reference=solo,
               conditions=f"{options.runs} · untracked, {os.cpu_count()} processes"),
    ]  # fmt: skip
    for peer_name in ("procrastinate", "dbos"):
        value, conditions = peer(servers, redis, peer_name, options.slow)
        figures.append(
            Figure(
                figure=f"{peer_name}, no-op", value=value, unit="/s", reference=solo, conditions=conditions
            )
        )
    return figures


if __name__ == "__main__":
    sys.exit(main())
