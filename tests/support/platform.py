"""The platform as processes: API, nodes and workers on a private database and broker."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any, Self

import httpx
import psycopg
import pytest

from tests.support.databases import Databases
from tests.support.leases import LONG_LEASES, LONG_REGISTRATIONS, Leases
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tests.support.rabbitmq import BrokerFactory
from tocsin.embedded import EmbeddedBroker
from tocsin.model.status import FINAL
from tocsin.security.egress import LOOPBACK
from tocsin.store.schema import migrate
from tocsin.store.schema.tables import metadata
from tocsin.store.shards import connect, parse_shards

_SIGNALS = """
CREATE FUNCTION say_changed() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN PERFORM pg_notify('changed', ''); RETURN NULL; END $$;
CREATE TRIGGER say AFTER INSERT OR UPDATE ON runs FOR EACH STATEMENT EXECUTE FUNCTION say_changed();
CREATE TRIGGER say AFTER INSERT OR UPDATE OR DELETE ON triggers FOR EACH STATEMENT EXECUTE FUNCTION say_changed();
CREATE TRIGGER say AFTER INSERT OR UPDATE ON jobs FOR EACH STATEMENT EXECUTE FUNCTION say_changed();
"""

_NODE_STATE = {
    "nodes",
    "notice_cursors",
    "partition_claims",
    "partitions",
    "shard_identity",
    "specs",
    "takeovers",
}
_TEST_DATA = sorted(metadata.tables.keys() - _NODE_STATE)
_REPORTED_CHARACTERS = 4000  # of each process
_REPORTED_RUNS = """
SELECT left(jsonb_strip_nulls(to_jsonb(runs))::text, 2000) FROM runs
ORDER BY finished_at DESC NULLS FIRST, created_at LIMIT 10
"""
_GATHER_SECONDS = 0.05  # writes come in bursts, and one check per burst is enough

# Short intervals, so that a test need not wait for the long ones of production.
FAST = {
    **LONG_LEASES,
    "TOCSIN_HEARTBEAT_INTERVAL": "0.5",
    "TOCSIN_REAP_INTERVAL": "0.5",
    "TOCSIN_POLL_INTERVAL": "0.25",
    "TOCSIN_API_DRAIN": "0",
    "TOCSIN_HTTP_ALLOW": LOOPBACK,
}


class Platform:
    """Manager of a test's processes, including those of the previous release, which logs `beat_ready`."""

    def __init__(self, database_url: str, broker_url: str, *, watched: str | None = None, **env: str) -> None:
        """Connect to the database; `watched` is the one that `wait` listens to if `database_url` is not a plain URL."""
        self._env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_BROKER_URL": broker_url, **FAST, **env}
        self.database_url, self.broker_url = database_url, broker_url
        self._stack = ExitStack()
        self.client: httpx.Client
        self.api: Process  # the most recently started API
        self._watched = watched or database_url
        other_shards = [shard.url for shard in parse_shards(database_url).shards[1:]]
        self.leases = self._stack.enter_context(Leases([self._watched, *other_shards]))
        self.connect()

    def connect(self) -> None:
        """Open the test's own connections; call again after the database server has been replaced."""
        self.database: psycopg.Connection[Any] = self._stack.enter_context(connect(self._watched))
        self._changes: psycopg.Connection[Any] = self._stack.enter_context(connect(self._watched))
        self._changes.execute("LISTEN changed")

    def __enter__(self) -> Self:
        self.database.execute(_SIGNALS + LONG_REGISTRATIONS)
        self.client = self.api_with()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @contextmanager
    def one_test(self) -> Iterator[None]:
        """Afterwards end the processes that the block has started, and delete all jobs with their history."""
        shared_stack, self._stack = self._stack, ExitStack()
        try:
            with self._stack:
                yield
        finally:
            self._stack = shared_stack
        self.leases.forget_dead()
        # The node may create a run from a trigger, or a trigger from a run, between two statements.
        while sum(self.database.execute(f"DELETE FROM {table}".encode()).rowcount for table in _TEST_DATA):
            pass

    def api_with(self, **env: str) -> httpx.Client:
        """Start another API with these variables and return a client for it."""
        self.api = self.process("api", "--port", "0", **env)
        address = self.api.wait_for_line(r"api[_ ]ready (?:url=)?(http://\S+)")[1]
        # The address is plain HTTP, so there is no need to load certificates.
        return self._stack.enter_context(httpx.Client(base_url=address, timeout=PATIENCE, verify=False))

    def process(self, *arguments: str, **env: str) -> Process:
        """Start `tocsin <arguments>` with additional variables. It is killed at the end, since a drain takes a second."""
        command = [sys.executable, "-m", "tocsin_cli", *arguments]
        process = self.start(command, name=" ".join(arguments), cwd=None, **env)
        self._stack.callback(process.kill)
        return process

    def start(self, command: list[str], *, name: str, cwd: Path | None = None, **env: str) -> Process:
        """Start any other process on this platform; use the result as a context manager."""
        env = {**self._env, **env}
        return self.leases.watch(Process(command, env=env, name=name, cwd=cwd), env)

    def node(self, **env: str) -> Process:
        """Start a beat node and wait until it owns its partitions."""
        process = self.process("beat", **env)
        process.wait_for_line(r"beat[_ ]ready")
        return process

    def worker(self, **env: str) -> Process:
        """Start a worker and wait until it consumes."""
        process = self.process("worker", **env)
        process.wait_for_line(r"worker[_ ]ready")
        return process

    def embedded_workers(self, layout: str, **env: str) -> Process:
        """Start a program with workers of its own, and wait until they consume; see `embedded_program`."""
        process = self.embedded_program(layout, **env)
        process.wait_for_line(r"worker[_ ]ready", skip=layout == "split")
        return process

    def embedded_program(self, layout: str, **env: str) -> Process:
        """Start a program with workers of its own."""
        command = [sys.executable, "-m", "tests.support.embedded_program", layout]
        process = self.start(command, name="worker", cwd=ROOT, **env)
        self._stack.callback(process.kill)
        return process

    def create(self, name: str, url: str, **document: Any) -> str:
        """Create a job that calls `url` and return its ID."""
        body = {"name": name, "task": {"http": {"url": url}}, **document}
        answer = self.client.post("/jobs", json=body)
        assert answer.status_code == 201, answer.text
        return str(answer.json()["jobId"])

    def trigger(self, job: str) -> str:
        """Run the job now and return the run's ID."""
        answer = self.client.post(f"/jobs/{job}/runs")
        assert answer.status_code == 202, answer.text
        return str(answer.json()["runId"])

    def run(self, run_id: str) -> dict[str, Any]:
        answer = self.client.get(f"/runs/{run_id}")
        assert answer.status_code == 200, answer.text
        return dict(answer.json())

    def runs(self, job: str, **query: str) -> list[dict[str, Any]]:
        """Return all runs of the job, oldest first."""
        items: list[dict[str, Any]] = []
        cursor: str | None = None
        while True:
            params = {**query, "limit": "500", **({"cursor": cursor} if cursor else {})}
            response = self.client.get(f"/jobs/{job}/runs", params=params)
            assert response.is_success, response.text
            page = response.json()
            items += page["items"]
            cursor = page["nextCursor"]
            if cursor is None:
                return items[::-1]

    def wait(self, what: Callable[[], Any], *, timeout: float = PATIENCE) -> Any:
        """Wait until `what` returns a true value, checking after every write to runs, triggers or jobs."""
        deadline = monotonic() + timeout
        while True:
            value = what()
            if value:
                return value
            left = deadline - monotonic()
            if left <= 0:
                raise AssertionError(f"still not true after {timeout} s: {what}")
            # Wait at most a second, in case the write happened before the check finished.
            self.wait_for_write(min(left, 1.0))

    def wait_for_write(self, timeout: float) -> None:
        """Return after the next write to a watched table, or after the timeout."""
        if list(self._changes.notifies(timeout=timeout, stop_after=1)):
            list(self._changes.notifies(timeout=_GATHER_SECONDS))

    def unschedule(self, *jobs: str) -> None:
        """Remove the schedules of the jobs. A pause would also hold their last runs."""
        for job in jobs:
            self.client.patch(f"/jobs/{job}", json={"schedule": None}).raise_for_status()

    def quiet(self, *jobs: str) -> list[dict[str, Any]]:
        """End the schedules and return all their runs once they are final, so that later counts are complete."""
        self.unschedule(*jobs)

        def live_runs() -> list[dict[str, Any]]:
            return [run for job in jobs for run in self.runs(job) if run["status"] not in FINAL]

        self.wait(lambda: not live_runs())
        return [run for job in jobs for run in self.runs(job)]

    def wait_for_end(self, run_id: str) -> dict[str, Any]:
        """Wait until the run is final and return it."""
        return dict(self.wait(lambda: run if (run := self.run(run_id))["status"] in FINAL else None))

    def now(self) -> Any:
        """Return the database's current time."""
        row = self.database.execute("SELECT clock_timestamp()").fetchone()
        assert row is not None
        return row[0]

    def evidence(self) -> Iterator[tuple[str, str]]:
        """Yield titles and texts for the report of a failure: each process's last output, and the first shard's runs."""
        for process in self.leases.processes:
            yield f"{process.name}, pid {process.pid}", process.text()[-_REPORTED_CHARACTERS:]
        with suppress(psycopg.Error), connect(self._watched) as conn:  # the test may have stopped the server
            yield "runs", "\n".join(text for (text,) in conn.execute(_REPORTED_RUNS))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the state of a failed test's platforms to its report, because a rare failure may not occur again."""
    report = yield
    if report.failed and report.when == "call":
        values = [getattr(value, "platform", value) for value in getattr(item, "funcargs", {}).values()]
        for running in {value for value in values if isinstance(value, Platform)}:
            report.sections += running.evidence()
    return report


@pytest.fixture
def platform(database_url: str, private_broker: str) -> Iterator[Platform]:
    """Start a platform on a private broker."""
    with Platform(database_url, private_broker) as running:
        yield running


@pytest.fixture
def embedded_platform(database_url: str) -> Iterator[Platform]:
    """Start a platform on a private embedded broker, because that broker has no virtual hosts."""
    with EmbeddedBroker() as broker, Platform(database_url, broker.url) as running:
        yield running


@pytest.fixture(scope="module")
def module_platform(
    databases: Databases, template_database: str, new_broker: BrokerFactory
) -> Iterator[Platform]:
    """Start an API and a node for the module; tests use `shared_platform` instead."""
    name = databases.create(template=template_database)
    with new_broker() as broker, Platform(databases.server.url_of(name), broker) as running:
        running.node()
        yield running
    databases.drop(name)


@pytest.fixture(scope="module")
def two_shard_platform(databases: Databases, new_broker: BrokerFactory) -> Iterator[Platform]:
    """Start an API and a node on two shards for the module. `database` and `wait` see only the first shard."""
    names = [databases.create(template="template1") for _ in range(2)]
    first, second = map(databases.server.url_of, names)
    migrate.upgrade(first, last=511)
    migrate.upgrade(second, first=512)
    with (
        new_broker() as broker,
        Platform(f"0-511={first},512-1023={second}", broker, watched=first) as running,
    ):
        running.node()
        yield running
    for name in names:
        databases.drop(name)


@pytest.fixture
def shared_platform(module_platform: Platform) -> Iterator[Platform]:
    """Provide the module's API and node, without jobs and workers. The test may kill only its own processes."""
    with module_platform.one_test():
        yield module_platform
