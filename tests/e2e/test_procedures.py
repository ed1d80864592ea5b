"""Procedures of docs/operation that change the layout, each in its written order under a load of jobs and workflows.

Restore and failover are in `test_restore.py`, upgrades in `test_upgrade.py`, passwords in `test_privileges.py`.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from starlette.testclient import TestClient

from tests.e2e import workflow_load
from tests.e2e.witness import check_each_second_ran_once
from tests.support.api import TASK
from tests.support.command_line import tocsin
from tests.support.databases import Databases
from tests.support.job_names import in_shard
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.scrape import scrape
from tocsin.config.settings import Settings
from tocsin.store.shards import connect, engine_for
from tocsin_api.app import create_app

pytestmark = pytest.mark.slow
# Requests that read every shard.
_LISTS = (
    "jobs",
    "runs",
    "workflows",
    "secrets",
    "dead-letters",
    "audit-events",
    "backfills",
    "queues",
    "delayed-tasks",
    "maintenance",
)


class Installation:
    """API, node and worker under load, with settings that change from step to step."""

    def __init__(self, platform: Platform, receiver: Receiver) -> None:
        self.platform, self.receiver = platform, receiver
        self.env = {"TOCSIN_DATABASE_URL": platform.database_url, "TOCSIN_BROKER_URL": platform.broker_url}
        self.processes: dict[str, Process] = {"api": platform.api}
        self.restart("node", "worker")
        moving, staying = in_shard(0, 15, 2), in_shard(16, 1023, 2)
        self.jobs = [
            platform.create(name, f"{receiver.url}/ok", schedule={"every": "1s"}, concurrency="allow")
            for name in (moving[0], staying[0])
        ]
        self.orders = [workflow_load.start(platform, name) for name in (moving[1], staying[1])]

    def stop(self, *roles: str) -> None:
        for role in roles:
            if process := self.processes.pop(role, None):
                assert process.terminate() == 0, process.text()

    def restart(self, *roles: str) -> None:
        platform = self.platform
        for role in roles:
            self.stop(role)
            if role == "api":
                platform.client = platform.api_with(**self.env)
                self.processes[role] = platform.api
            elif role == "node":
                self.metrics = f"127.0.0.1:{reserve_port()}"
                self.processes[role] = platform.node(**self.env, TOCSIN_METRICS=self.metrics)
            else:
                self.processes[role] = platform.worker(**self.env, **workflow_load.environment())

    def command(self, line: str) -> str:
        code, output, errors = tocsin(*line.split(), **self.env)
        assert code == 0, output + errors
        return output

    def wait_for_runs(self) -> None:
        """Wait until each job and workflow has succeeded for a time from now on."""
        since = {"status": "succeeded", "from": self.platform.now().isoformat()}
        for job in (*self.jobs, *self.orders):
            self.platform.wait(lambda job=job: self.platform.runs(job, **since))

    def judge(self) -> None:
        self.platform.unschedule(*self.orders)
        runs = self.platform.quiet(*self.jobs)
        check_each_second_ran_once(run["runId"] for run in runs)
        assert sorted(request.key for request in self.receiver.requests()) == sorted(
            run["runId"] for run in runs
        )
        for job in self.orders:
            workflow_load.judge(self.platform, job)


@pytest.mark.long
def test_new_shard_and_then_a_new_first_database(
    platform: Platform, receiver: Receiver, new_database: Callable[..., str]
) -> None:
    installation = Installation(platform, receiver)
    old, new = platform.database_url, new_database(migrated=False)

    # The processes get the spare before it has tables, which the page does not advise.
    installation.env["TOCSIN_DATABASE_URL"] = f"0-1023={old},spare={new}"
    installation.restart("worker", "node", "api")
    installation.wait_for_runs()
    assert {name: platform.client.get(f"/{name}").status_code for name in _LISTS} == dict.fromkeys(
        _LISTS, 200
    )
    assert platform.client.get(f"http://{installation.metrics}/readyz").status_code == 200
    samples = scrape([f"http://{installation.metrics}"])
    assert [value for name, value in samples.items() if name.startswith("tocsin_shard_up")] == [1]

    installation.command("db upgrade")
    assert installation.command("cluster shard list").count("\tok") == 2
    installation.command("cluster shard move 0-15 --to spare --settle 0.5")
    installation.wait_for_runs()
    installation.env["TOCSIN_DATABASE_URL"] = f"first={old},0-15={new},16-1023={old}"
    installation.restart("worker", "node", "api")
    installation.wait_for_runs()

    token = installation.command("token create operator --role admin --here").split()[0]
    leaked = platform.client.post("/tokens", json={"name": "ci", "role": "editor"}).raise_for_status().json()
    platform.client.delete(f"/tokens/{leaked['tokenId']}").raise_for_status()
    installation.stop("api", "node", "worker")
    with connect(old) as source, connect(new) as target:
        for table, condition in (("tokens", "true"), ("audit_events", "partition_id = -1")):
            with source.cursor().copy(f"COPY (SELECT * FROM {table} WHERE {condition}) TO STDOUT") as rows:
                content = b"".join(map(bytes, rows))
            with target.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                copy.write(content)
        for conn in (source, target):
            conn.execute("UPDATE shard_identity SET first_shard = NULL")
    installation.env |= {"TOCSIN_DATABASE_URL": f"0-15={new},16-1023={old}", "TOCSIN_AUTH": "token"}
    installation.command("db upgrade")
    installation.restart("worker", "node", "api")
    platform.client.headers["Authorization"] = f"Bearer {token}"
    assert len(platform.client.get("/audit-events?operation=createToken").json()["items"]) == 2
    installation.wait_for_runs()
    installation.judge()


@pytest.mark.long
def test_more_queues_and_then_fewer(database_url: str, rabbitmq_vhost: str, receiver: Receiver) -> None:
    with Platform(database_url, rabbitmq_vhost) as platform:
        installation = Installation(platform, receiver)
        installation.env["TOCSIN_QUEUE_SPREAD"] = "3"
        installation.restart("worker", "node")
        installation.wait_for_runs()
        installation.env["TOCSIN_QUEUE_SPREAD"] = "1"
        installation.restart("node")
        switched = platform.now()
        in_old_queues = "SELECT FROM live_runs WHERE status = 'queued' AND fired_at < %s"
        platform.wait(lambda: not platform.database.execute(in_old_queues, (switched,)).rowcount)
        installation.restart("worker")
        installation.wait_for_runs()
        installation.judge()


def test_source_that_was_restored_to_before_its_move_is_found_and_repaired(
    databases: Databases, database_url: str, new_database: Callable[..., str], rabbitmq_vhost: str
) -> None:
    (name,) = in_shard(0, 15, 1)
    with TestClient(create_app(Settings(database_url=database_url))) as http:
        http.post("/jobs", json={"name": name, "task": TASK}).raise_for_status()
    engine_for(database_url).dispose()
    backup, spare = databases.create(template=database_url.rpartition("/")[2]), new_database(migrated=False)
    env = {"TOCSIN_DATABASE_URL": f"0-1023={database_url},spare={spare}", "TOCSIN_BROKER_URL": rabbitmq_vhost}
    move = ("cluster", "shard", "move", "0-15", "--to", "spare", "--settle", "0")
    assert "fix: run `tocsin db upgrade`" in tocsin(*move, **env)[2]
    assert tocsin("db", "upgrade", **env)[0] == tocsin(*move, **env)[0] == 0

    env |= {
        "TOCSIN_DATABASE_URL": f"0-1023={databases.server.url_of(backup)},spare={spare}",
        "TOCSIN_NODE_LEASE": "1",
    }
    assert "has partitions 0-15, which were moved to spare" in "".join(tocsin("doctor", **env)[1:])
    assert tocsin(*move, **env)[0] == 0
    assert "partitions_duplicated" not in "".join(tocsin("doctor", **env)[1:])
    with TestClient(create_app(Settings(database_url=env["TOCSIN_DATABASE_URL"]))) as http:
        assert http.get(f"/jobs/name:{name}").status_code == 200
        assert [job["name"] for job in http.get("/jobs").json()["items"]] == [name]
    databases.drop(backup)


@pytest.mark.long
def test_doctor_finds_a_target_that_is_not_named_or_was_restored_to_before_its_move(
    databases: Databases, database_url: str, new_database: Callable[..., str], rabbitmq_vhost: str
) -> None:
    def findings(addresses: str) -> str:
        env = {
            "TOCSIN_DATABASE_URL": addresses,
            "TOCSIN_BROKER_URL": rabbitmq_vhost,
            "TOCSIN_NODE_LEASE": "1",
        }
        return "".join(tocsin("doctor", **env)[1:])

    spare = new_database(migrated=False)
    addresses = f"0-1023={database_url},spare={spare}"
    assert tocsin("db", "upgrade", TOCSIN_DATABASE_URL=addresses)[0] == 0
    backup = databases.create(template=spare.rpartition("/")[2])
    move = ("cluster", "shard", "move", "4-15", "--to", "spare", "--settle", "0")
    assert tocsin(*move, TOCSIN_DATABASE_URL=addresses)[0] == 0

    assert "4-15" not in findings(addresses)
    assert "partitions 4-15 were moved to a database that these settings lack" in findings(database_url)
    restored = f"0-1023={database_url},spare={databases.server.url_of(backup)}"
    assert "partitions 4-15 were moved to shard spare, which lacks their jobs" in findings(restored)
    code, listing, *_ = tocsin("cluster", "shard", "list", TOCSIN_DATABASE_URL=restored)
    assert code == 1
    assert "spare\t4-15\tlost 4-15" in listing
    databases.drop(backup)
