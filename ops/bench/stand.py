"""Test bed of the benchmarks: the servers of `tests/support`, and tocsin's processes.

All processes are children of the benchmark and end with it.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from tests.support.patience import PATIENCE  # noqa: E402
from tests.support.ports import reserve_port  # noqa: E402
from tests.support.postgres import StockPostgres as StockPostgres  # noqa: E402
from tests.support.rabbitmq import RabbitNode  # noqa: E402
from tocsin.store.schema import days  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402
from tocsin.store.shards import connect as connect  # noqa: E402

HTTP = {"http": {"url": "http://127.0.0.1:9/", "method": "GET"}}

HISTORY_DAYS = 30
_OLD_RUNS = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, created_at,
                  fired_at, started_at, finished_at)
SELECT n %% 1024, md5(n::text)::uuid, at, 'succeeded', 'schedule', 1, 1, 'default', 'http', at, at, at, at
FROM generate_series(1, 2000) n, LATERAL (SELECT %s::timestamp AT TIME ZONE 'UTC' + n * interval '40 s' AS at) t
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stand:
    """Addresses and processes of the servers."""

    database: str
    broker: str
    postgres_pid: int
    rabbitmq_pid: int
    is_in_use: bool = False  # False: the database is the empty template of `new_database`

    def env(self, **overrides: str) -> dict[str, str]:
        """Return the environment for a tocsin process."""
        variables = {"TOCSIN_DATABASE_URL": self.database, "TOCSIN_BROKER_URL": self.broker}
        variables |= {"TOCSIN_HTTP_ALLOW": "127.0.0.1"}
        return {**os.environ, **variables, **overrides}


@contextmanager
def servers() -> Iterator[Stand]:
    """Start PostgreSQL with a migrated database that has the default retention's history, and RabbitMQ."""
    with (
        tempfile.TemporaryDirectory(prefix="tocsin-bench-") as directory,
        StockPostgres() as postgres,
        RabbitNode(Path(directory, "rabbitmq")) as broker,
    ):
        upgrade(postgres.url)
        add_history(postgres.url)
        yield Stand(
            database=postgres.url,
            broker=broker.url,
            postgres_pid=postgres.pid,
            rabbitmq_pid=broker.process.pid,
        )


def add_history(url: str) -> None:
    """Give the database the days of an installation in use. Few runs suffice, because the days are what costs."""
    with connect(url) as conn:
        for back in range(2, HISTORY_DAYS + 1):
            days.ensure(conn, [day := days.today(conn) - timedelta(days=back)])
            conn.execute(_OLD_RUNS, (day,))
            conn.execute(f"VACUUM ANALYZE {days.name_of('runs', day)}".encode())


def database_now(conn: psycopg.Connection[Any]) -> datetime:
    """Return the current time of the database's clock."""
    row = conn.execute("SELECT clock_timestamp()").fetchone()
    assert row is not None
    return row[0]  # type: ignore[no-any-return]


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


def new_database(stack: ExitStack, servers: Stand) -> Stand:
    """Return the servers with a copy of their empty database, which is dropped when the stack closes."""
    address, name = urlsplit(servers.database), f"bench_{uuid4().hex}"

    def execute(statement: str) -> None:
        with connect(servers.database) as conn:
            conn.execute(statement)

    execute(f'CREATE DATABASE {name} TEMPLATE "{address.path[1:]}"')
    stack.callback(execute, f"DROP DATABASE {name} WITH (FORCE)")
    return replace(servers, database=address._replace(path=f"/{name}").geturl(), is_in_use=True)


def tocsin(
    stack: ExitStack, servers: Stand, roles: Sequence[str] = ("beat", "worker"), **settings: str
) -> tuple[str, dict[str, int]]:
    """Start the API and other commands; when they are ready, return the API's URL and the process of each role.

    Roles such as `worker 1` and `worker 2` start several processes of one command.
    """
    env, port = servers.env(TOCSIN_API_DRAIN="0", **settings), reserve_port()
    pids = {"postgres": servers.postgres_pid, "rabbitmq": servers.rabbitmq_pid}
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-bench-")))
    processes = {}
    for role in ("api", *roles):
        arguments = ["--host=127.0.0.1", f"--port={port}"] if role == "api" else []
        with (directory / role).open("w") as log:
            process = processes[role] = child(
                stack, ["-m", "tocsin_cli", role.split()[0], *arguments], env, stdout=log, stderr=log
            )
        pids["node" if role == "beat" else role] = process.pid
    deadline = time.monotonic() + PATIENCE
    for role, process in processes.items():
        while f"{role.split()[0]}_ready" not in (output := (directory / role).read_text()):
            if process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"tocsin {role} did not become ready:\n{output}")
            time.sleep(0.1)
    return f"http://127.0.0.1:{port}", pids


def wait_until(conn: psycopg.Connection[Any], at: datetime) -> None:
    """Wait until the database's clock reaches `at`."""
    while (remaining := (at - database_now(conn)).total_seconds()) > 0:
        time.sleep(min(1.0, remaining))
