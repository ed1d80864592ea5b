"""The commands of postgres-upgrade.md move a running platform from the distribution's PostgreSQL to the embedded one."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path

import psycopg
import pytest

from tests.support.databases import scalar
from tests.support.manual import FENCE
from tests.support.paths import ROOT
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres, major_version
from tests.support.receiver import Receiver
from tests.support.relay import Relay
from tests.support.table import Table
from tocsin.embedded import EmbeddedPostgres
from tocsin.store.schema import days, live_runs, migrate
from tocsin.store.shards import connect

pytestmark = [pytest.mark.integration, pytest.mark.long, pytest.mark.gate]

PAGE = ROOT / "docs/operation/postgres-upgrade.md"
ROLE = "CREATE ROLE owner LOGIN PASSWORD 'x'; ALTER DATABASE tocsin OWNER TO owner"
WORKFLOW = """
from tocsin import workflow

@workflow
async def order(number: int) -> int:
    payments: list[int] = []

    @workflow.signal
    def pay(amount: int) -> None:
        payments.append(amount)

    await workflow.until(lambda: payments)
    return number + payments[0]
"""


@dataclass
class Servers:
    """Old and new server, and the address through which tocsin reaches one of them."""

    old: EmbeddedPostgres
    new: EmbeddedPostgres
    address: Relay
    directory: Path

    @property
    def url(self) -> str:
        return f"postgresql://owner:x@127.0.0.1:{self.address.port}/tocsin"

    def follow(self, heading: str) -> None:
        """Execute the commands of a section, and repeat a query until it prints what the page shows."""
        section = PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
        text = "".join(block for _, block in FENCE.findall(section))
        assert text
        for line, expected in re.findall(r"^\$ (.*)\n(t\n)?", text, re.MULTILINE):
            if expected:
                eventually(lambda line=line, expected=expected: self.execute(line) == expected)
            else:
                self.execute(line)

    def execute(self, line: str) -> str:
        urls = {"OLD": self.old.libpq_url, "NEW": self.new.libpq_url}
        line = line.replace("PUBLIC, tocsin", "PUBLIC, owner")  # `tocsin` is the superuser of these servers
        program, *arguments = shlex.split(re.sub("OLD|NEW", lambda name: urls[name[0]], line))
        command = [self.new.binaries() / program, *arguments]
        result = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with ExitStack() as stack:
        old = stack.enter_context(StockPostgres(settings={"wal_level": "logical", "fsync": False}))
        new = stack.enter_context(EmbeddedPostgres(settings={"fsync": False}))
        for server in (old, new):
            with connect(server.url) as conn:
                conn.execute(ROLE)
        yield Servers(old, new, stack.enter_context(Relay(old.port)), tmp_path)


def test_upgrade_of_postgres_loses_no_work(
    servers: Servers, private_broker: str, receiver: Receiver, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(WORKFLOW)
    migrate.upgrade(servers.url)
    with Platform(servers.url, private_broker) as platform:
        platform.node()
        platform.worker(TOCSIN_WORKFLOWS="shop", PYTHONPATH=str(tmp_path))
        ticks = platform.create("tick", f"{receiver.url}/ok", schedule="every 1s", concurrency="allow")
        start = {"workflow": "shop.order", "id": "order-7", "args": [7]}
        workflow_run = platform.client.post("/workflows", json=start).json()["runId"]
        table = Table(platform.database)
        old_run = table.run(table.job(), status="scheduled")
        receiver.wait_for_more(2)

        servers.follow("Copy")
        # As if days had passed: the old server copies live runs that the new one does not consider old.
        tomorrow = days.today(platform.database) + timedelta(days=1)
        live_runs.move_horizon(platform.database, tomorrow)
        servers.follow("Switch")
        assert platform.client.get(f"/jobs/{ticks}").status_code == 503
        servers.address.lead_to(servers.new.port)
        platform.connect()
        assert platform.database.info.server_version // 10_000 == major_version(servers.new)

        receiver.wait_for_more(3)
        eventually(lambda: platform.client.get(f"/jobs/{ticks}").is_success)
        platform.client.post(f"/runs/{old_run}/cancel").raise_for_status()
        signal = {"name": "pay", "args": [30]}
        platform.client.post("/workflows/order-7/signal", json=signal).raise_for_status()
        assert platform.wait_for_end(workflow_run)["status"] == "succeeded"

        runs = platform.quiet(ticks)
        times = [datetime.fromisoformat(run["nominalTime"]) for run in runs]
        assert {later - earlier for earlier, later in pairwise(times)} == {timedelta(seconds=1)}
        assert {run["status"] for run in runs} == {"succeeded"}
        assert {request.key for request in receiver.requests()} == {run["runId"] for run in runs}
        live_runs.move_horizon(platform.database, tomorrow)
        assert scalar(platform.database, "SELECT count(*) FROM live_runs") == 0
        doctor = platform.process("doctor", "-o", "json")
        doctor.wait()
        assert json.loads(doctor.text("stdout")) == []


def test_upgrade_is_cancelled_after_a_new_day_has_stopped_the_replication(servers: Servers) -> None:
    migrate.upgrade(servers.url)
    servers.follow("Copy")
    with connect(servers.url) as conn:
        days.ensure(conn, [days.today(conn) - timedelta(days=9)])
        table = Table(conn)
        table.run(table.job(), back=9 * 86_400)
    eventually(lambda: "logical replication target relation" in servers.new.log_path.read_text())
    (is_complete,) = re.findall(r"^\$ (.*confirmed_flush_lsn.*)", PAGE.read_text(), re.MULTILINE)
    assert servers.execute(is_complete) == "f\n"
    with connect(servers.old.url) as conn:
        conn.execute("REVOKE CONNECT ON DATABASE tocsin FROM PUBLIC, owner")
    servers.follow("Cancelling the upgrade")
    with connect(servers.url) as conn:
        assert scalar(conn, "SELECT count(*) FROM runs") == 1
        assert scalar(conn, "SELECT count(*) FROM pg_replication_slots") == 0


def test_administrator_without_superuser_rights_locks_out_only_tocsin(servers: Servers) -> None:
    with connect(servers.old.url) as conn:
        conn.execute("CREATE ROLE admin LOGIN PASSWORD 'x' IN ROLE owner")
    *lock, unlock = re.findall(r'"(\w+ CONNECT ON .*)"', PAGE.read_text().replace(", tocsin", ", owner"))

    def administer(statement: str) -> None:
        with connect(servers.url.replace("owner", "admin")) as conn:
            conn.execute(statement)

    for statement in lock:
        administer(statement)
    with pytest.raises(psycopg.OperationalError, match="permission denied"):
        connect(servers.url)
    administer(unlock)
    connect(servers.url).close()
