"""Overhead of concurrency limits for jobs without one, and the delay that a busy team causes for another team.

    python ops/bench/limits.py [--triggers 20000] [--rounds 10] [--keyed 100000] [--team 50000] [--free 50000]
                               [--seconds 20]

First the firing statement runs alternately with and without its checks of teams and limits, on the same database. Then
a busy team has `--keyed` runs that share a key with five permits, next `--team` runs under a quota of 200 concurrent
runs, and finally `--free` runs without a limit. In each case another team starts runs periodically, and the figure is
their longest wait for a start. The target counts the busy team's concurrent calls.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

import psycopg
import report
import stand
from report import Figure

from tests.support import manual_runs  # importing `stand` adds tests/ to the path
from tocsin.config.settings import Settings
from tocsin.model.job import JobDocument
from tocsin.store import jobs
from tocsin.store.shards import transactions
from tocsin.store.triggers import firing, partitions, sql
from tocsin.store.triggers.plans import PlanCache

PERMITS = 5
TEAM = 200
CALL_SECONDS = 0.02
JOBS = 100  # jobs of the busy team, in as many partitions


async def serve() -> None:
    """Serve /busy with a delay, and report its peak number of concurrent calls on /most."""
    active = peak = 0

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal active, peak
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                body = b"ok"
                if head.startswith(b"GET /most"):
                    body = str(peak).encode()
                elif head.startswith(b"GET /busy"):
                    active += 1
                    peak = max(peak, active)
                    await asyncio.sleep(CALL_SECONDS)
                    active -= 1
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    server = await asyncio.start_server(connection, "127.0.0.1", 0, backlog=4096)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


def unlimited(servers: stand.Stand, triggers: int, rounds: int) -> tuple[float, float]:
    """Return triggers fired per CPU second of node and database, with and without the checks of teams and limits.

    CPU time is used because wall-clock time varies by 10% between rounds, which exceeds the effect being measured.
    """
    with_checks = sql.FIRE
    without_checks = with_checks.replace(sql.LIMIT_KEY, "NULL::text").replace(
        "r.namespace, r.pool", "NULL AS namespace, r.pool"
    )
    cpu_seconds = {with_checks: 0.0, without_checks: 0.0}
    with stand.connect(servers.database) as conn:
        owned = {t.partition: t.epoch for t in partitions.acquire(conn, range(1024), "bench")}
        for number in range(rounds + 1):  # the first round is a warm-up
            for statement in random.sample((with_checks, without_checks), 2):
                conn.execute("TRUNCATE jobs, triggers, runs")
                stand.fill(
                    conn, triggers, stand.database_now(conn) - timedelta(seconds=1), name=f"round-{number}"
                )
                sql.FIRE, fired, cpu_before = statement, 0, _cpu(conn)
                while fired < triggers:
                    fired += len(firing.fire(conn, PlanCache(), owned, limit=1000).runs)
                cpu_seconds[statement] += _cpu(conn) - cpu_before if number else 0.0
    sql.FIRE = with_checks
    return triggers * rounds / cpu_seconds[with_checks], triggers * rounds / cpu_seconds[without_checks]


def _cpu(conn: psycopg.Connection[Any]) -> float:
    """Return the CPU seconds used by this process and its PostgreSQL backend."""
    stat = Path(f"/proc/{conn.info.backend_pid}/stat").read_text().rpartition(")")[2].split()
    return time.process_time() + (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")


def measure_contention(
    servers: stand.Stand, url: str, policy: str, concurrency: dict[str, Any], count: int, seconds: float
) -> tuple[float, int, int]:
    """Measure the start delays of another team while a busy team has `count` runs.

    Return the longest delay, the number of runs still waiting at the end, and the peak number of concurrent calls.
    """
    settings = Settings(database_url=servers.database)
    with ExitStack() as stack, stand.connect(servers.database) as conn:
        conn.execute("TRUNCATE jobs, triggers, runs, gate_queue, permits")
        for number in range(JOBS):
            task = {"http": {"url": f"{url}/busy", "method": "GET"}}
            _create(settings, "busy", {"name": f"busy-{number}", "task": task, "concurrency": concurrency})
        _create(settings, "other", {"name": "single", "task": {"http": {"url": f"{url}/", "method": "GET"}}})
        quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        for role in ("beat", "worker"):
            stand.child(stack, ["-m", "tocsin_cli", role], servers.env(TOCSIN_POLICY_FILE=policy), **quiet)
        _until(conn, "SELECT count(*) = 1024 FROM partitions WHERE owner IS NOT NULL")
        _until(conn, "SELECT count(*) = 1 FROM workers")
        manual_runs.start(conn, count // JOBS, "busy")
        _until(conn, "SELECT count(*) = 0 FROM triggers WHERE kind = 'run'")  # all await a permit or run
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            manual_runs.start(conn, 1, "other")
            time.sleep(0.5)
        other_team_runs = "FROM runs JOIN jobs USING (partition_id, job_id) WHERE namespace = 'other'"
        _until(conn, f"SELECT bool_and(status = 'succeeded') {other_team_runs}")
        row = conn.execute(
            f"SELECT max(extract(epoch FROM started_at - scheduled_at))::float8 {other_team_runs}"
        ).fetchone()
        backlog = conn.execute("SELECT count(*) FROM runs WHERE status IN ('waiting', 'queued')").fetchone()
        assert row is not None
        assert backlog is not None
        with urllib.request.urlopen(f"{url}/most", timeout=10) as response:
            return float(row[0]), int(backlog[0]), int(response.read())


def _create(settings: Settings, namespace: str, document: dict[str, Any]) -> None:
    doc = JobDocument.model_validate(document)
    partition = jobs.parse_ref(f"name:{doc.name}", namespace).partition
    transactions.at(settings.shards, partition, lambda conn, _: jobs.create(conn, doc, namespace))


def _until(conn: psycopg.Connection[Any], query: str) -> None:
    while conn.execute(query).fetchone() != (True,):
        time.sleep(0.1)


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--triggers", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--keyed", type=int, default=100_000)
    parser.add_argument("--team", type=int, default=50_000)
    parser.add_argument("--free", type=int, default=50_000, help="runs of a team without any limit")
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    with stand.servers() as servers, ExitStack() as stack:
        with_checks, without_checks = unlimited(servers, options.triggers, options.rounds)
        conditions = f"{options.triggers:,} triggers, {options.rounds} rounds of each"
        report.write(
            [
                Figure(
                    figure="firing without limits",
                    value=with_checks,
                    unit="1/CPU s",
                    reference=without_checks,
                    conditions=conditions,
                )
            ]
        )
        policy = report.scratch() / "policy.yaml"
        policy.write_text(f"quotas: {{teams: {{busy: {{runsAtOnce: {TEAM}}}}}}}")
        for name, file, concurrency, count in (
            ("key", "", {"key": "partner", "max": PERMITS}, options.keyed),
            ("team", str(policy), {}, options.team),
            ("", "", {}, options.free),
        ):
            if not count:
                continue
            target = stand.child(stack, [__file__, "--serve"], servers.env(), stdout=subprocess.PIPE)
            assert target.stdout is not None
            url = f"http://127.0.0.1:{int(target.stdout.readline())}"
            slowest, backlog, peak = measure_contention(
                servers, url, file, concurrency, count, options.seconds
            )
            conditions = f"{count:,} runs of another team, of which {backlog:,} still waited at the end"
            report.write(
                [
                    Figure(
                        figure=f"slowest start beside a {(name and f'limited {name}') or 'busy team'}",
                        value=slowest,
                        unit="s",
                        conditions=conditions,
                    ),
                    Figure(
                        figure=f"calls at once of the {(name and f'limited {name}') or 'busy team'}",
                        value=peak,
                        unit="",
                        conditions=conditions,
                    ),
                ]
            )


if __name__ == "__main__":
    if sys.argv[1:] == ["--serve"]:
        asyncio.run(serve())
    else:
        main()
