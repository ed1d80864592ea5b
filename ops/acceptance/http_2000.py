"""2,000 HTTP runs at once on one worker process, against a target that answers after five seconds.

    python ops/acceptance/http_2000.py [--runs N] [--seconds S] [--lease S] [--heartbeat S] [--broker URL]

Starts PostgreSQL with fsync on and, without --broker, the embedded broker. Queues N runs of N jobs and their
messages, then starts one worker with N slots and a target that responds after S seconds. The lease is shorter than
a request, so a run with late heartbeats loses its lease.

Checks in the database and in /proc that every run succeeded at its first attempt, that the peak memory of the whole
worker process stayed under 400 MiB, and that the lease of a running run never had less than one heartbeat interval
left. The exit code is 1 if a check fails.

Limitations: target, databases and worker share one machine; the leases are sampled twenty times a second.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "ops/bench"))

from execution import publish, queue_runs  # noqa: E402

from tocsin.embedded import EmbeddedBroker, EmbeddedPostgres  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402
from tocsin.store.shards import connect  # noqa: E402

MEMORY_MIB = 400
_ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
_LEASES = """
SELECT count(*) FILTER (WHERE status = 'running'), count(*) FILTER (WHERE finished_at IS NOT NULL),
       min(extract(epoch FROM lease_expires_at - clock_timestamp())::float8) FILTER (WHERE status = 'running')
FROM runs
"""


async def serve(seconds: float) -> None:
    """Serve the HTTP target, which responds after `seconds`."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                await asyncio.sleep(seconds)
                writer.write(_ANSWER)
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    server = await asyncio.start_server(connection, "127.0.0.1", 0, backlog=4096)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


@dataclass
class Seen:
    """Measurements taken while the runs were executing."""

    at_once: int = 0
    lease_left: float = float("inf")
    seconds: float = 0.0


def watch(conn: psycopg.Connection[Any], count: int, timeout: float) -> Seen:
    """Sample the runs until all have ended or the timeout expires."""
    measurements, started_at = Seen(), time.monotonic()
    while time.monotonic() - started_at < timeout:
        running, ended, lease_left = conn.execute(_LEASES).fetchone()
        measurements.at_once = max(measurements.at_once, running)
        if lease_left is not None:
            measurements.lease_left = min(measurements.lease_left, lease_left)
        if ended == count:
            break
        time.sleep(0.05)
    measurements.seconds = time.monotonic() - started_at
    return measurements


def peak_mib(pid: int) -> float:
    """Return the peak memory of a process in MiB."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) / 1024
    raise AssertionError("no VmHWM")


def judge(
    conn: psycopg.Connection[Any], measurements: Seen, memory: float, options: argparse.Namespace
) -> bool:
    """Print the measurements and return whether all checks passed."""
    rows = conn.execute(
        "SELECT status, attempt, count(*), max(extract(epoch FROM finished_at - attempt_started_at)::float8)"
        " FROM runs GROUP BY 1, 2 ORDER BY 1, 2"
    ).fetchall()
    for status, attempt, number, longest in rows:
        print(f"{number} runs {status} at attempt {attempt}, the longest after {longest or 0:.2f} s")
    print(f"{measurements.at_once} running at once; all over after {measurements.seconds:.1f} s")
    print(f"worker: peak memory {memory:.0f} MiB (limit {MEMORY_MIB})")
    print(
        f"leases of {options.lease:g} s renewed every {options.heartbeat:g} s:"
        f" the least that one had left was {measurements.lease_left:.2f} s"
    )
    return (
        [row[:3] for row in rows] == [("succeeded", 1, options.runs)]
        and measurements.at_once >= 0.95 * options.runs
        and memory < MEMORY_MIB
        and measurements.lease_left >= options.heartbeat
    )


def parse() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=2000)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--lease", type=float, default=4.0)
    parser.add_argument("--heartbeat", type=float, default=1.0)
    parser.add_argument("--broker", default="")
    return parser.parse_args()


def main() -> int:
    """Start the services, monitor the runs and return the exit code."""
    options = parse()
    with ExitStack() as stack:
        database = stack.enter_context(EmbeddedPostgres())
        upgrade(database.url)
        broker = options.broker or stack.enter_context(EmbeddedBroker()).url
        command = [sys.executable, __file__, "--serve", str(options.seconds)]
        target = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        stack.callback(target.wait)
        stack.callback(target.terminate)
        assert target.stdout is not None
        conn = stack.enter_context(connect(database.url))
        url = f"http://127.0.0.1:{int(target.stdout.readline())}/"
        publish(broker, queue_runs(conn, "http", url, options.runs))
        conn.execute("ANALYZE")
        env = {
            "TOCSIN_DATABASE_URL": database.url,
            "TOCSIN_BROKER_URL": broker,
            "TOCSIN_HTTP_ALLOW": "127.0.0.1",
            "TOCSIN_WORKER_SLOTS": str(options.runs),
            "TOCSIN_RUN_LEASE": str(options.lease),
            "TOCSIN_HEARTBEAT_INTERVAL": str(options.heartbeat),
        }
        worker = subprocess.Popen(
            [sys.executable, "-m", "tocsin_tasks"],
            env={**os.environ, **env},
            stderr=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )
        stack.callback(worker.wait)
        stack.callback(worker.terminate)
        measurements = watch(conn, options.runs, timeout=60 + 3 * options.seconds)
        passed = judge(conn, measurements, peak_mib(worker.pid), options)
    print("passed" if passed else "FAILED")
    return 0 if passed else 1


if __name__ == "__main__":
    if "--serve" in sys.argv:
        asyncio.run(serve(float(sys.argv[-1])))
    else:
        sys.exit(main())
