"""Test bed of the benchmarks: the distribution's PostgreSQL with its default settings, a real RabbitMQ, and bulk creation of jobs.

`fill` writes jobs with COPY, as the API would have stored them. They are spread over all partitions and share a few
specs. All processes are children of the benchmark and end with it.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import UUID, uuid4

import httpx
import psycopg

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from tests.support.patience import PATIENCE  # noqa: E402
from tests.support.ports import reserve_port  # noqa: E402
from tests.support.postgres import StockPostgres as StockPostgres  # noqa: E402
from tests.support.rabbitmq import RabbitNode  # noqa: E402
from tocsin.ids import new_job_id, partition_of  # noqa: E402
from tocsin.model.job import JobDocument  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402
from tocsin.store.shards import connect as connect  # noqa: E402
from tocsin.store.triggers.specs import spec_id_of, spec_of  # noqa: E402

HTTP = {"http": {"url": "http://127.0.0.1:9/", "method": "GET"}}


@dataclass(frozen=True, slots=True, kw_only=True)
class Stand:
    """Server addresses. `database` is the value of the setting; `shards` lists its databases and their partitions."""

    database: str
    broker: str
    shards: tuple[tuple[str, range], ...] = ()
    postgres_pids: tuple[int, ...] = ()
    rabbitmq_pid: int = 0

    @property
    def postgres_pid(self) -> int:
        """Return the process ID of the first shard's server."""
        return self.postgres_pids[0]

    def env(self, **overrides: str) -> dict[str, str]:
        """Return the environment for a tocsin process."""
        variables = {"TOCSIN_DATABASE_URL": self.database, "TOCSIN_BROKER_URL": self.broker}
        variables |= {"TOCSIN_HTTP_ALLOW": "127.0.0.1"}
        return {**os.environ, **variables, **overrides}


@contextmanager
def servers(databases: int = 1) -> Iterator[Stand]:
    """Start the servers, and divide the partitions evenly among the databases."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-bench-")))
        instances = [stack.enter_context(StockPostgres()) for _ in range(databases)]
        for postgres in instances:
            upgrade(postgres.url)
        broker = stack.enter_context(RabbitNode(directory / "rabbitmq"))
        shards = tuple(
            (postgres.url, range(1024 * n // databases, 1024 * (n + 1) // databases))
            for n, postgres in enumerate(instances)
        )
        shard_map = ",".join(f"{part.start}-{part.stop - 1}={url}" for url, part in shards)
        yield Stand(
            database=shards[0][0] if databases == 1 else shard_map,
            broker=broker.url,
            shards=shards,
            postgres_pids=tuple(postgres.pid for postgres in instances),
            rabbitmq_pid=broker.process.pid,
        )


def database_now(conn: psycopg.Connection[Any]) -> datetime:
    """Return the current time of the database's clock."""
    row = conn.execute("SELECT clock_timestamp()").fetchone()
    assert row is not None
    return row[0]  # type: ignore[no-any-return]


def fill(
    conn: psycopg.Connection[Any],
    count: int,
    at: datetime,
    *,
    task: dict[str, Any] = HTTP,
    every: str = "1h",
    specs: int = 4,
    partitions: range = range(1024),
    name: str = "job",
    analyze: bool = True,
    tier: str = "default",
) -> None:
    """Create `count` recurring jobs that are due at `at`, in chunks to keep memory use constant."""
    definitions = make_specs(conn, task, every, at, specs)
    created_count, number = 0, 0
    while created_count < count:
        rows: list[tuple[int, UUID, str, str, int]] = []
        while created_count < count and len(rows) < 20_000:
            number += 1
            job = f"{name}-{number}"
            job_id = new_job_id("default", job, at)
            if (partition := partition_of(job_id)) in partitions:
                definition, spec_id = definitions[number % specs]
                rows.append((partition, job_id, job, definition, spec_id))
                created_count += 1
        _copy(conn, rows, at, tier)
    if analyze:
        conn.execute("ANALYZE jobs, triggers")


def make_specs(
    conn: psycopg.Connection[Any], task: dict[str, Any], every: str, at: datetime, count: int
) -> list[tuple[str, int]]:
    """Store `count` specs; return a job definition and the spec ID for each."""
    documents = [_document(task, every, at, n) for n in range(count)]
    for document, spec_id in documents:
        spec = spec_of(document.schedule, document.catch_up)  # type: ignore[arg-type]
        conn.execute("INSERT INTO specs VALUES (%s, %s) ON CONFLICT DO NOTHING", (spec_id, json.dumps(spec)))
    return [(json.dumps(document.document()), spec_id) for document, spec_id in documents]


def _document(task: dict[str, Any], every: str, at: datetime, number: int) -> tuple[JobDocument, int]:
    # Varying the catch-up window produces distinct specs for the same schedule.
    document = JobDocument.model_validate(
        {
            "name": "bench",
            "task": task,
            "schedule": {"every": every, "anchor": at.isoformat()},
            "catchUp": {"mode": "all", "windowSec": 3600 + number},
        }
    )
    assert document.schedule is not None
    return document, spec_id_of(spec_of(document.schedule, document.catch_up))


def _copy(
    conn: psycopg.Connection[Any], rows: list[tuple[int, UUID, str, str, int]], at: datetime, tier: str
) -> None:
    with conn.transaction(), conn.cursor() as cursor:
        with cursor.copy(
            "COPY jobs (partition_id, job_id, namespace, name, owner, definition, spec_id, task_kind, tier, timeout_us,"
            " overlap, max_running, queue_limit) FROM STDIN"
        ) as copy:
            for partition, job_id, job, definition, spec_id in rows:
                head = (partition, job_id, "default", job, "bench", definition, spec_id, "http", tier)
                copy.write_row((*head, 60_000_000, "allow", 1, 100))
        with cursor.copy(
            "COPY triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, spec_id) FROM STDIN"
        ) as copy:
            for partition, job_id, _, _, spec_id in rows:
                copy.write_row((partition, at, job_id, at, "schedule", 1, spec_id))


def child(stack: ExitStack, command: list[str], env: dict[str, str], **options: Any) -> subprocess.Popen[str]:
    """Start a Python child process that is terminated when the stack closes."""
    process = subprocess.Popen([sys.executable, *command], env=env, text=True, **options)

    def end() -> None:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    stack.callback(end)
    return process


def target(stack: ExitStack, *arguments: str) -> tuple[int, str]:
    """Start the HTTP server that workers call (`target.py`); return its process ID and URL."""
    process = child(
        stack, [str(Path(__file__).with_name("target.py")), *arguments], {}, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    return process.pid, f"http://127.0.0.1:{int(process.stdout.readline())}/"


def api(stack: ExitStack, env: dict[str, str]) -> str:
    """Start the API; return its URL when it is ready."""
    port = reserve_port()
    child(stack, ["-m", "tocsin_cli", "api", "--port", str(port)], env)
    url = f"http://127.0.0.1:{port}"
    wait_ready(url)
    return url


def new_database(stack: ExitStack, servers: Stand) -> Stand:
    """Return the servers with a copy of their empty database, which is dropped when the stack closes."""
    address, name = urlsplit(servers.database), f"bench_{uuid4().hex}"

    def execute(statement: str) -> None:
        with connect(servers.database) as conn:
            conn.execute(statement)

    execute(f'CREATE DATABASE {name} TEMPLATE "{address.path[1:]}"')
    stack.callback(execute, f"DROP DATABASE {name} WITH (FORCE)")
    return replace(servers, database=address._replace(path=f"/{name}").geturl())


def tocsin(
    stack: ExitStack, servers: Stand, roles: Sequence[str] = ("beat", "worker"), **settings: str
) -> tuple[str, dict[str, int]]:
    """Start the API and other commands; when they are ready, return the API's URL and the process of each role."""
    env, port = servers.env(TOCSIN_API_DRAIN="0", **settings), reserve_port()
    pids = {"postgres": servers.postgres_pid, "rabbitmq": servers.rabbitmq_pid}
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-bench-")))
    processes = {}
    for role in ("api", *roles):
        arguments = ["--host=127.0.0.1", f"--port={port}"] if role == "api" else []
        with (directory / role).open("w") as log:
            process = processes[role] = child(
                stack, ["-m", "tocsin_cli", role, *arguments], env, stdout=log, stderr=log
            )
        pids["node" if role == "beat" else role] = process.pid
    deadline = time.monotonic() + PATIENCE
    for role, process in processes.items():
        while f"{role}_ready" not in (output := (directory / role).read_text()):
            if process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"tocsin {role} did not become ready:\n{output}")
            time.sleep(0.1)
    return f"http://127.0.0.1:{port}", pids


def wait_ready(url: str) -> None:
    """Wait until the process at this URL reports that it is ready."""
    deadline = time.monotonic() + PATIENCE
    with httpx.Client(base_url=url) as http:
        while time.monotonic() < deadline:
            with suppress(httpx.HTTPError):
                if http.get("/readyz").is_success:
                    return
            time.sleep(0.1)
    raise SystemExit(f"{url} was not ready within {PATIENCE:g} s")


def wait_until(conn: psycopg.Connection[Any], at: datetime) -> None:
    """Wait until the database's clock reaches `at`."""
    while (remaining := (at - database_now(conn)).total_seconds()) > 0:
        time.sleep(min(1.0, remaining))


def later(conn: psycopg.Connection[Any], seconds: float) -> datetime:
    """Return a time on a whole second, at least `seconds` from now."""
    return (database_now(conn) + timedelta(seconds=seconds + 1)).replace(microsecond=0)


__all__ = [
    "HTTP",
    "ROOT",
    "Stand",
    "api",
    "child",
    "connect",
    "database_now",
    "fill",
    "later",
    "make_specs",
    "new_database",
    "servers",
    "target",
    "tocsin",
    "wait_ready",
    "wait_until",
]
