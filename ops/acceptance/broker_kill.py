"""Kill a RabbitMQ node during a burst, and check with an independent receiver that every due run is executed.

Starts a cluster of three RabbitMQ nodes, PostgreSQL with fsync, beat nodes and workers as processes, and a receiver
with its own log. `--runs` jobs are due at one instant. When the receiver has logged the first `--after` runs, the
RabbitMQ node that the first beat node publishes to is killed with SIGKILL. The receiver's log provides the run IDs,
their counts and the time of the last arrival; Postgres provides the final statuses.

    python ops/acceptance/broker_kill.py --runs 20000

The exit code is 0 if every run was executed exactly once. Limitation: all processes share one machine.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from support.burst import make_burst  # noqa: E402
from support.processes import Process  # noqa: E402
from support.rabbitmq import RabbitCluster  # noqa: E402
from support.receiver import Receiver  # noqa: E402
from tocsin.embedded import EmbeddedPostgres  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402
from tocsin.store.shards import connect  # noqa: E402


def main() -> int:
    """Run the scenario once; return 0 if no run was missed or duplicated."""
    options = arguments()
    # SIGTERM must unwind the stack, so that the child processes are stopped too.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-broker-kill-")))
        server = EmbeddedPostgres().start()
        stack.callback(server.stop)
        url = server.url_of("postgres")
        upgrade(url)
        receiver = stack.enter_context(Receiver(directory / "witness.jsonl"))
        cluster = stack.enter_context(RabbitCluster(directory / "rabbitmq"))
        env = {"TOCSIN_DATABASE_URL": url, "TOCSIN_BROKER_URL": cluster.urls_of("/")}
        env |= {"TOCSIN_HTTP_ALLOW": "127.0.0.1"}
        beats = [start(stack, "beat", n, env) for n in range(options.nodes)]
        workers = [start(stack, "worker", n, env) for n in range(options.workers)]
        conn = stack.enter_context(connect(url))
        due = burst(conn, url, f"{receiver.url}/ok", options)
        kill(cluster, beats[0], receiver, options.after)
        wait(conn, options)
        for process in (*beats, *workers):
            process.terminate(90)
        return report(conn, receiver, due, options.runs)


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=20_000, help="jobs that are due at one instant")
    parser.add_argument("--nodes", type=int, default=1, help="beat nodes")
    parser.add_argument("--workers", type=int, default=2, help="workers")
    parser.add_argument("--after", type=int, default=1, help="executed runs, then the kill")
    parser.add_argument("--timeout", type=float, default=300, help="seconds from the kill to the last run")
    return parser.parse_args()


def start(stack: ExitStack, role: str, number: int, env: dict[str, str]) -> Process:
    """Start a beat node or a worker and wait until it is ready."""
    command = [sys.executable, "-m", "tocsin_cli", role]
    process = stack.enter_context(Process(command, env=env, name=f"{role}-{number}"))
    process.wait_for_line(f"{role} ready", timeout=90)
    return process


def burst(conn: psycopg.Connection[Any], url: str, target: str, options: argparse.Namespace) -> datetime:
    """Create the jobs and return their scheduled time, which is late enough for all of them to exist by then."""
    began = time.monotonic()
    due = now(conn).replace(microsecond=0) + timedelta(seconds=10 + options.runs / 100)
    make_burst(url, target, options.runs, due)
    seconds_left = (due - now(conn)).total_seconds()
    say(f"{options.runs} jobs made in {time.monotonic() - began:.1f} s, due in {seconds_left:.1f} s")
    if seconds_left < 0:
        raise SystemExit("the jobs were not made before they were due: the machine is too slow for so many")
    return due


def kill(cluster: RabbitCluster, beat: Process, receiver: Receiver, after: int) -> None:
    """Kill the RabbitMQ node that `beat` publishes to with SIGKILL, once `after` runs have arrived."""
    node = cluster.node_at(beat.wait_for_line("publisher_connected .*")[0])
    executions = len(receiver.wait_for(count=after, timeout=600))
    node.process.kill()
    say(f"RabbitMQ node {node.name} killed when {executions} runs had been executed")
    say(beat.wait_for_line("publisher_reconnects .*", timeout=60)[0])
    say(beat.wait_for_line("publisher_connected .*", skip=1, timeout=60)[0])


def wait(conn: psycopg.Connection[Any], options: argparse.Namespace) -> None:
    """Wait until every run has ended according to Postgres, or until the timeout."""
    deadline = time.monotonic() + options.timeout
    while time.monotonic() < deadline:
        (ended,) = conn.execute(
            "SELECT count(*) FROM runs WHERE status IN ('succeeded', 'failed')"
        ).fetchone() or (0,)
        if ended >= options.runs:
            break
        time.sleep(0.5)


def report(conn: psycopg.Connection[Any], receiver: Receiver, due: datetime, runs: int) -> int:
    """Print the results; return 0 if each run arrived once. Call only after nodes and workers have exited."""
    requests = receiver.requests()
    executions = Counter(request.key for request in requests)
    known_ids = {
        f"run_{job.hex}{int(timestamp.timestamp() * 1e6):014x}"
        for job, timestamp in conn.execute("SELECT job_id, scheduled_at FROM runs").fetchall()
    }
    delays = sorted(request.seconds - due.timestamp() for request in requests)
    statuses = dict(conn.execute("SELECT status, count(*) FROM runs GROUP BY 1").fetchall())
    missed, duplicates = runs - len(executions), sum(count - 1 for count in executions.values())
    say(f"executed {len(executions)} of {runs}, missed {missed}, executed again {duplicates}")
    say(f"run IDs that Postgres does not know {len(set(executions) - known_ids)}, status {statuses}")
    if delays:
        say(
            f"lateness p50 {delays[len(delays) // 2]:.2f} s, p99 {delays[len(delays) * 99 // 100]:.2f} s, last {delays[-1]:.2f} s"
        )
    return int(bool(missed or duplicates or set(executions) - known_ids or statuses != {"succeeded": runs}))


def now(conn: psycopg.Connection[Any]) -> datetime:
    """Return the database's current time."""
    row = conn.execute("SELECT clock_timestamp()").fetchone()
    assert row is not None
    timestamp: datetime = row[0]
    return timestamp


def say(text: str) -> None:
    """Print a progress line immediately."""
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main())
