"""`tocsin doctor` reports nothing for a healthy cluster, and exactly one finding for each injected fault.

All faults share one cluster. A fault is a context manager that yields extra environment variables for the doctor
and a word that the finding must contain. It repairs the cluster on exit.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import kombu
import pytest

from beatshard.coordination.zookeeper import ZooKeeperCoordinator
from tests.support.command_line import tocsin
from tests.support.databases import Databases, role_without_tables
from tests.support.paths import APPS
from tests.support.patience import eventually
from tests.support.pgbouncer import PgBouncer
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver
from tests.support.services import FAKETIME
from tests.support.table import Table, publisher
from tests.support.zookeeper import ZooKeeperServer
from tocsin import Client, __version__
from tocsin.config import topology
from tocsin.config.coordinator_address import parse_coordinator
from tocsin.config.queues import DEAD
from tocsin.config.settings import Settings
from tocsin.diagnosis import databases as database_checks
from tocsin.diagnosis import examination, services
from tocsin.diagnosis.findings import KINDS
from tocsin.store.cluster import stalls
from tocsin.store.schema import days
from tocsin.store.shards import capacity, connect
from tocsin_cli.main import run

pytestmark = pytest.mark.slow
NOWHERE = "127.0.0.1:1"
CHEAP = {"schedule": {"cron": "0 0 1 1 *"}, "retryPolicy": {"maxAttempts": 1}}
Planted = Iterator[tuple[Mapping[str, str], str]]


class Cluster:
    """Two nodes, a worker and an API, with helpers for injecting faults."""

    def __init__(
        self,
        platform: Platform,
        rabbitmq: RabbitNode,
        broker_url: str,
        databases: Databases,
        zookeeper: ZooKeeperServer,
    ) -> None:
        self.zookeeper = zookeeper
        self.platform, self.rabbitmq, self.broker_url, self.databases = (
            platform,
            rabbitmq,
            broker_url,
            databases,
        )
        self.nodes = [platform.node() for _ in range(2)]
        self.sql = platform.database
        self.name = self.sql.info.dbname

    @property
    def env(self) -> dict[str, str]:
        """Return the settings that all roles share."""
        return {"TOCSIN_DATABASE_URL": self.platform.database_url, "TOCSIN_BROKER_URL": self.broker_url}

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """Open a channel to the broker."""
        with kombu.Connection(self.broker_url) as connection:
            connection.connect()
            yield connection.connection.channel()

    def declare(self) -> None:
        """Declare the queues, as a node does at startup."""
        with kombu.Connection(self.broker_url) as connection:
            topology.declare(connection, self.broker_url, ())


@pytest.fixture(scope="module")
def cluster(
    databases: Databases,
    template_database: str,
    rabbitmq_node: RabbitNode,
    zookeeper_server: ZooKeeperServer,
) -> Iterator[Cluster]:
    """Start a cluster and wait for its first hourly maintenance, so that none repairs an injected fault."""
    name = databases.create(template=template_database)
    broker_url = rabbitmq_node.add_vhost("doctor")
    with Platform(databases.server.url_of(name), broker_url) as platform:
        old = days.today(platform.database) - timedelta(days=100)
        days.ensure(platform.database, [old])
        cluster = Cluster(platform, rabbitmq_node, broker_url, databases, zookeeper_server)
        platform.worker()
        platform.wait(lambda: old not in days.existing(platform.database))
        yield cluster
    rabbitmq_node.delete_vhost("doctor")
    databases.drop(name)


Doctor = Callable[..., list[dict[str, str]]]


@pytest.fixture
def doctor(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Doctor:
    """Return the findings of `tocsin doctor -o json` with these additional variables."""

    def examine(**env: str) -> list[dict[str, str]]:
        with monkeypatch.context() as patch:
            for variable, value in {**cluster.env, **env}.items():
                patch.setenv(variable, value)
            capsys.readouterr()
            code = run(["doctor", "-o", "json"])
        out, err = capsys.readouterr()
        assert code in (0, 1), err
        findings: list[dict[str, str]] = json.loads(out)
        assert code == any(finding["level"] != "note" for finding in findings)
        return findings

    return examine


@contextmanager
def setting(name: str, value: str, word: str) -> Planted:
    yield {name: value}, word


@contextmanager
def changed(cluster: Cluster, plant: str, heal: str, word: str) -> Planted:
    """Inject a fault with a single SQL statement."""
    cluster.sql.execute(plant.encode())
    yield {}, word
    cluster.sql.execute(heal.encode())


def database_unreachable(cluster: Cluster) -> AbstractContextManager[Any]:
    """Make one of two databases unreachable; the other is still examined."""
    url = cluster.platform.database_url
    return setting("TOCSIN_DATABASE_URL", f"0-511={url},512-1023=postgresql://{NOWHERE}/none", "512-1023")


def schema(cluster: Cluster, revision: str) -> AbstractContextManager[Any]:
    ((now,),) = cluster.sql.execute("SELECT version_num FROM alembic_version").fetchall()
    update = "UPDATE alembic_version SET version_num = '{}'"
    return changed(cluster, update.format(revision), update.format(now), revision)


@contextmanager
def connections_full(cluster: Cluster) -> Planted:
    """Lower the connection limit, which does not apply to the tests' superuser."""
    alter = f"ALTER DATABASE {cluster.name} CONNECTION LIMIT "
    with changed(cluster, f"{alter} 3", f"{alter} -1", "3 connections") as planted:
        yield planted


@contextmanager
def connections_few(_cluster: Cluster) -> Planted:
    """Raise the need, since the processes would fill a lower limit."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(capacity.NEEDED, "api", 985)
        yield {}, "an API, 2 nodes and 1 worker need 1000"


@contextmanager
def triggers_set_aside(cluster: Cluster) -> Planted:
    """Remove the schedule of a due trigger; the finding's fix restores it."""
    client = cluster.platform.client
    job = cluster.platform.create("unreadable", f"http://{NOWHERE}/", **CHEAP)
    cluster.sql.execute("UPDATE triggers SET spec_id = -1, fire_at = now(), scheduled_at = now()")
    cluster.platform.wait(lambda: any("triggers_set_aside" in node.text() for node in cluster.nodes))
    yield {}, "1 job in shard 0-1023: unreadable"
    for action in ("pause", "resume"):
        client.post(f"/jobs/{job}/{action}").raise_for_status()
    assert cluster.sql.execute("SELECT count(*) FROM triggers JOIN specs USING (spec_id)").fetchone() == (1,)
    client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def role_not_owner(cluster: Cluster) -> Planted:
    with role_without_tables(cluster.platform.database_url) as url:
        yield {"TOCSIN_DATABASE_URL": url}, "not to without_tables"


@contextmanager
def grants_missing(cluster: Cluster) -> Planted:
    """Connect as a tocsin process with an API role that may not change one of the tables."""
    cluster.sql.execute("CREATE ROLE serving LOGIN PASSWORD 'serving'")
    cluster.sql.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO serving")
    cluster.sql.execute("REVOKE DELETE ON secrets FROM serving")
    with connect(f"postgresql://serving:serving@{cluster.platform.database_url.partition('@')[2]}"):
        yield {}, "role serving of shard 0-1023 lacks rights on secrets"
    cluster.sql.execute("DROP OWNED BY serving")
    cluster.sql.execute("DROP ROLE serving")


@contextmanager
def broker_rights_missing(cluster: Cluster) -> Planted:
    """Use a permission pattern that omits the queues named after Celery's workers."""
    rights = r"^tocsin\..*"
    cluster.rabbitmq.add_user("narrow", "narrow")
    cluster.rabbitmq.set_permissions("doctor", "narrow", rights, ".*", rights)
    yield (
        {"TOCSIN_BROKER_URL": cluster.broker_url.replace("guest:guest", "narrow:narrow")},
        "-p 'doctor' 'narrow'",
    )
    cluster.rabbitmq.delete_user("narrow")


@contextmanager
def coordinator_refused(cluster: Cluster) -> Planted:
    url = f"zookeeper://{cluster.zookeeper.address}/doctor"
    address = parse_coordinator(url)
    assert address is not None
    member = ZooKeeperCoordinator(address, lease=4.0, auth=("tocsin", "right"))
    member.tick()
    yield {"TOCSIN_COORDINATOR": url, "TOCSIN_ZOOKEEPER_AUTH": "tocsin:wrong"}, "below /doctor"
    member.close()


@contextmanager
def days_missing(cluster: Cluster) -> Planted:
    days.make_ahead(cluster.sql, back=1, ahead=7)
    last = max(days.existing(cluster.sql))
    for table in days.DAILY:
        cluster.sql.execute(f"DROP TABLE {table}_{last - timedelta(days=1):%Y%m%d}".encode())
    yield {"TOCSIN_DAYS_AHEAD": "7"}, str(last - timedelta(days=1))
    days.make_ahead(cluster.sql, back=1, ahead=7)


@contextmanager
def days_kept(cluster: Cluster) -> Planted:
    old = days.today(cluster.sql) - timedelta(days=40)
    days.ensure(cluster.sql, [old])
    yield {}, str(old)
    days.drop_before(cluster.sql, old + timedelta(days=1))


@contextmanager
def bloat(cluster: Cluster) -> Planted:
    """Delete many rows without vacuuming."""
    with connect(cluster.platform.database_url) as conn:  # closing flushes the statistics
        conn.execute("ALTER TABLE gaps SET (autovacuum_enabled = false)")
        conn.execute(
            "INSERT INTO gaps SELECT 1, gen_random_uuid(), now(), now(), 1, false, 1 FROM generate_series(1, 150000)"
        )
        conn.execute("DELETE FROM gaps")
    yield {}, "VACUUM on gaps"
    cluster.sql.execute("ALTER TABLE gaps RESET (autovacuum_enabled)")
    cluster.sql.execute("VACUUM gaps")


@contextmanager
def snapshot_old(cluster: Cluster) -> Planted:
    with connect(cluster.platform.database_url) as report:
        report.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        cluster.sql.execute(
            "DO $$ BEGIN FOR n IN 1..10000 LOOP PERFORM pg_current_xact_id(); ROLLBACK; END LOOP; END $$"
        )
        yield {}, f"session {report.info.backend_pid} (tocsin, tocsin) holds"


@contextmanager
def locks_held(cluster: Cluster) -> Planted:
    """Make one session wait for another."""
    url = cluster.platform.database_url
    with connect(url) as holder, connect(url) as waiting, ThreadPoolExecutor(1) as pool:
        holder.execute("SELECT pg_advisory_lock(4711)")
        waits = pool.submit(waiting.execute, "SELECT pg_advisory_xact_lock(4711)")
        long = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND query_start < clock_timestamp() - interval '2.1 s'"
        cluster.platform.wait(lambda: cluster.sql.execute(long, (waiting.info.backend_pid,)).fetchone())
        try:
            yield {}, f"pg_terminate_backend({holder.info.backend_pid})"
        finally:
            holder.execute("SELECT pg_advisory_unlock(4711)")
            waits.result()


@contextmanager
def triggers_overdue(cluster: Cluster) -> Planted:
    """Lock the triggers in an open transaction, so that the node skips them."""
    job = cluster.platform.create("late", f"http://{NOWHERE}/", **CHEAP)
    url = cluster.platform.database_url
    with connect(url) as holder, holder.transaction():
        with connect(url) as halt, halt.transaction():
            halt.execute("SELECT FROM partitions FOR UPDATE")  # until the triggers are locked
            cluster.sql.execute("UPDATE triggers SET fire_at = clock_timestamp() - interval '10 min'")
            holder.execute("SELECT FROM triggers FOR UPDATE")
        yield {}, "by up to 10m"
        holder.execute("DELETE FROM triggers")
    cluster.platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def first_shard_differs(cluster: Cluster) -> Planted:
    cluster.sql.execute("UPDATE shard_identity SET first_shard = gen_random_uuid()")
    yield {}, "first=URL"
    cluster.sql.execute("UPDATE shard_identity SET first_shard = NULL")


@contextmanager
def service_stalled(cluster: Cluster) -> Planted:
    ((epoch,),) = cluster.sql.execute("SELECT epoch FROM partitions WHERE partition_id = 7").fetchall()
    stalls.report(cluster.sql, 7, epoch, {"permits": (120, "team shop")})
    yield {}, "no progress for 2m: team shop"
    stalls.report(cluster.sql, 7, epoch, {})


@contextmanager
def runs_waiting(cluster: Cluster) -> Planted:
    """Simulate a run whose message was lost and that the sweep has not reached yet."""
    table = Table(cluster.sql)
    job = table.job(tier="batch")
    table.run(job)
    cluster.sql.execute("UPDATE runs SET fired_at = fired_at - interval '2 min' WHERE status = 'queued'")
    yield {}, "--tier batch"
    for name in ("runs", "jobs"):
        cluster.sql.execute(f"DELETE FROM {name} WHERE job_id = %s".encode(), (job,))


@contextmanager
def runs_held(cluster: Cluster) -> Planted:
    """Block a run behind another that keeps its permit while waiting for its next attempt."""
    platform = cluster.platform
    limited = {"concurrency": {"key": "partner", "max": 1}, "retryPolicy": {"initialSec": 600}}
    job = platform.create("limited", f"http://{NOWHERE}/", **CHEAP | limited)
    first = platform.trigger(job)
    platform.wait(
        lambda: platform.run(first)["attempt"] == 1 and platform.run(first)["status"] == "scheduled"
    )
    second = platform.trigger(job)
    platform.wait(lambda: platform.run(second)["status"] == "waiting")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(database_checks, "_WAITING", timedelta(0))
        yield {}, f"1 run of team default in shard 0-1023; {first} has held its permit the longest"
    for run_id in (second, first):
        platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
    platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def dead_runs(cluster: Cluster) -> Planted:
    platform = cluster.platform
    job = platform.create("broken", f"http://{NOWHERE}/", **CHEAP)
    platform.wait_for_end(run_id := platform.trigger(job))
    yield {}, "1 run of"
    platform.client.post("/dead-letters/discard", json={"runIds": [run_id]}).raise_for_status()
    platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def slots_awaited(cluster: Cluster) -> Planted:
    platform = cluster.platform
    with tempfile.TemporaryDirectory() as directory, Receiver(Path(directory, "log")) as target:
        job = platform.create("slow", f"{target.url}/hold", concurrency="allow", pool="narrow")
        worker = platform.worker(
            TOCSIN_POOLS="narrow", TOCSIN_HTTP_PER_HOST="1", TOCSIN_HEARTBEAT_INTERVAL="0.2"
        )
        runs = [platform.trigger(job) for _ in range(3)]
        eventually(
            lambda: cluster.sql.execute("UPDATE overflow SET added_at = now() - interval '1 h'").rowcount == 2
        )
        eventually(lambda: cluster.sql.execute("SELECT FROM workers WHERE slot_holders <> '[]'").rowcount)
        host = target.url.removeprefix("http://")
        yield {}, f"2 for {host}; slots in use: {host} (1)"
        target.release()
        assert {platform.wait_for_end(run)["status"] for run in runs} == {"succeeded"}
    platform.client.delete(f"/jobs/{job}").raise_for_status()
    assert worker.terminate() == 0


@contextmanager
def upstream_missing(cluster: Cluster) -> Planted:
    platform = cluster.platform
    platform.create("extract", f"http://{NOWHERE}/", **CHEAP)
    job = platform.create("load", f"http://{NOWHERE}/", after="extract", **CHEAP)
    platform.client.delete("/jobs/name:extract?force=true").raise_for_status()
    yield {}, "extract (for load of default)"
    platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def workflows_stuck(cluster: Cluster) -> Planted:
    platform = cluster.platform
    worker = platform.worker(TOCSIN_WORKFLOWS="workflows.stuck", PYTHONPATH=str(APPS))
    with Client(str(platform.client.base_url)) as client:
        workflow = client.start_workflow("workflows.stuck.onboard", "acme", id="onboard-acme")
        platform.wait(lambda: platform.client.get("/workflows?stuck=true").json()["items"])
        yield {}, "of team default: onboard-acme"
        workflow.cancel()
        platform.wait(lambda: not cluster.sql.execute("SELECT FROM live_runs").rowcount)
    platform.client.delete("/jobs/name:onboard-acme").raise_for_status()
    assert worker.terminate() == 0


@contextmanager
def dead_messages(cluster: Cluster) -> Planted:
    publisher(cluster.broker_url)("run_nonsense")
    items = cluster.platform.wait(lambda: cluster.platform.client.get("/dead-messages").json()["items"])
    yield {}, "1 message could"
    ids = {"messageIds": [item["messageId"] for item in items]}
    cluster.platform.client.post("/dead-messages/discard", json=ids).raise_for_status()


@contextmanager
def secret_keys_differ(cluster: Cluster) -> Planted:
    cluster.sql.execute(
        "INSERT INTO secrets (partition_id, namespace, name, version, key_id, wrapped_key, content)"
        " VALUES (1, 'default', 'api-key', 1, '0a1b2c3d', '', '')"
    )
    yield {"TOCSIN_SECRET_KEY": "k" * 32}, "0a1b2c3d (1 secret)"
    cluster.sql.execute("DELETE FROM secrets WHERE name = 'api-key'")


@contextmanager
def nodes_missing(cluster: Cluster) -> Planted:
    """Stop the nodes. Must follow the faults of daily partitions, which a new node's maintenance would repair."""
    for node in cluster.nodes:
        assert node.terminate() == 0
    yield {}, "tocsin beat"
    cluster.nodes = [cluster.platform.node() for _ in cluster.nodes]


@contextmanager
def owner(cluster: Cluster, sql: str, word: str, taken: str = "taken_at") -> Planted:
    """Give three partitions an owner in the database that differs from their node."""
    before = cluster.sql.execute(
        "SELECT partition_id, owner FROM partitions WHERE partition_id BETWEEN 4 AND 6"
    ).fetchall()
    cluster.sql.execute(
        f"UPDATE partitions SET owner = ({sql}), taken_at = {taken} WHERE partition_id BETWEEN 4 AND 6".encode()
    )
    yield {}, word
    for partition, node in before:
        cluster.sql.execute("UPDATE partitions SET owner = %s WHERE partition_id = %s", (node, partition))


@contextmanager
def broker_blocked(cluster: Cluster) -> Planted:
    with cluster.rabbitmq.memory_alarm():
        yield {}, "accepts no messages"


@contextmanager
def dead_queue(cluster: Cluster, *, again: bool) -> Planted:
    """Delete the dead-letter queue; with `again`, redeclare it with different arguments."""
    with cluster.channel() as channel:
        channel.queue_delete(DEAD)
        if again:
            channel.queue_declare(DEAD, durable=True, auto_delete=False)
        yield {}, DEAD
        if again:
            channel.queue_delete(DEAD)
    cluster.declare()


@contextmanager
def queues_unserved(cluster: Cluster) -> Planted:
    job = cluster.platform.create("drawing", f"http://{NOWHERE}/", pool="gpu", **CHEAP)
    yield {}, "--tier default --pool gpu"
    cluster.platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def worker_of_teams(cluster: Cluster, teams: list[str] | None, seen: str) -> Planted:
    """Register a worker with workflows, and create a job of the team `other` in its pool."""
    job = cluster.platform.create("foreign", f"http://{NOWHERE}/", pool="billing", **CHEAP)
    cluster.sql.execute("UPDATE jobs SET namespace = 'other' WHERE name = 'foreign'")
    cluster.sql.execute(
        "INSERT INTO workers (worker_id, tiers, slots, expires_at, queues, teams, version) VALUES ('w', '{default}', 1,"
        " now() + interval '1 hour', '{tocsin.default.billing,tocsin.workflow.default.billing}', %s, %s)",
        (teams, __version__),
    )
    yield {"TOCSIN_OIDC_ROLES": '{"billing-devs": "billing:editor"}'}, seen
    cluster.sql.execute("UPDATE jobs SET namespace = 'default' WHERE name = 'foreign'")
    cluster.sql.execute("DELETE FROM workers WHERE worker_id = 'w'")
    cluster.platform.client.delete(f"/jobs/{job}").raise_for_status()


@contextmanager
def release_unserved(cluster: Cluster) -> Planted:
    cluster.sql.execute(
        "INSERT INTO releases (name, pools, functions, sources) SELECT unnest('{v1,v2}'::text[]), '{default}', '{pay}', '{}';"
        "UPDATE releases SET activated_at = now() WHERE name = 'v1';"
        "INSERT INTO workers (worker_id, tiers, slots, expires_at, release, version)"
        f" VALUES ('w', '{{batch}}', 1, now() + interval '1 hour', 'v2', '{__version__}')"
    )
    yield {}, "release v1 is current and has no worker"
    cluster.sql.execute("DELETE FROM releases; DELETE FROM workers WHERE worker_id = 'w'")


@contextmanager
def maintenance(cluster: Cluster) -> Planted:
    """Turn on maintenance mode, in which no node should fire and so nothing is overdue."""
    client = cluster.platform.client
    job = cluster.platform.create("waits", f"http://{NOWHERE}/", **CHEAP)
    client.put("/maintenance", json={"on": True, "reason": "new disks"}).raise_for_status()
    for node in cluster.nodes:
        node.wait_for_line("firing_halted")
    cluster.sql.execute("UPDATE triggers SET fire_at = clock_timestamp() - interval '10 min'")
    yield {}, "UTC: new disks"
    client.delete(f"/jobs/{job}").raise_for_status()
    client.put("/maintenance", json={"on": False}).raise_for_status()


@contextmanager
def workers_cordoned(cluster: Cluster) -> Planted:
    """Cordon one of two workers."""
    worker = cluster.platform.worker()
    name = worker.wait_for_line(r"worker_ready worker=(\S+)")[1]
    cluster.platform.client.put(f"/workers/{name}/duty", json={"duty": "cordoned"}).raise_for_status()
    worker.wait_for_line("worker_duty duty=cordoned")
    yield {}, f"{name} (cordoned)"
    assert worker.terminate() == 0


@contextmanager
def check_failed(cluster: Cluster) -> Planted:
    """Make a table unreadable, as during ALTER TABLE."""
    with connect(cluster.platform.database_url) as conn, conn.transaction():
        conn.execute("LOCK TABLE secrets, dead_messages")
        yield {}, "dead_messages of shard 0-1023"


@contextmanager
def demand(module: Any, name: str, wanted: Any) -> Planted:
    """Raise the required version, because no sufficiently old server is available."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, wanted)
        yield {}, "99"


@contextmanager
def client_package(cluster: Cluster) -> Planted:
    """Put the metadata of tocsin-client on the path."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        metadata = Path(directory, "tocsin_client-0.5.0.dist-info/METADATA")
        metadata.parent.mkdir()
        metadata.write_text("Name: tocsin-client\nVersion: 0.5.0\n")
        patch.syspath_prepend(directory)
        yield {}, "tocsin-client 0.5.0"


FAULTS: dict[str, Callable[[Cluster], AbstractContextManager[Any]]] = {
    "setting_unknown": lambda _: setting("TOCSIN_RETENTION_DAY", "3", "write TOCSIN_RETENTION_DAYS"),
    "packages_overlap": client_package,
    "entry_refused": lambda _: setting("TOCSIN_CELERY_APP", "celery_beat.refused_app", "at least one second"),
    "database_unreachable": database_unreachable,
    "database_old": lambda _: demand(database_checks, "OLDEST_POSTGRES", 99),
    "database_read_only": lambda c: changed(
        c,
        f"ALTER DATABASE {c.name} SET default_transaction_read_only = on",
        f"ALTER DATABASE {c.name} RESET default_transaction_read_only",
        "is read-only",
    ),
    "schema_behind": lambda c: schema(c, "0001"),
    "schema_newer": lambda c: schema(c, "9999"),
    "connections_full": connections_full,
    "connections_few": connections_few,
    "database_foreign": lambda _: setting("TOCSIN_DATABASE_SCHEMA", "other", "TOCSIN_DATABASE_SCHEMA=public"),
    "triggers_set_aside": triggers_set_aside,
    "role_not_owner": role_not_owner,
    "grants_missing": grants_missing,
    "days_missing": days_missing,
    "days_kept": days_kept,
    "bloat": bloat,
    "snapshot_old": snapshot_old,
    "slot_unread": lambda c: changed(
        c,
        "SELECT pg_create_physical_replication_slot('left_behind', true)",
        "SELECT pg_drop_replication_slot('left_behind')",
        "left_behind",
    ),
    "locks_held": locks_held,
    "triggers_overdue": triggers_overdue,
    "service_stalled": service_stalled,
    "first_shard_differs": first_shard_differs,
    "runs_waiting": runs_waiting,
    "runs_held": runs_held,
    "dead_runs": dead_runs,
    "slots_awaited": slots_awaited,
    "upstream_missing": upstream_missing,
    "workflows_stuck": workflows_stuck,
    "broker_unverified": lambda _: setting(
        "TOCSIN_DELAYED_BROKER_URL", f"rediss://{NOWHERE}/0", "ssl_cert_reqs"
    ),
    "dead_messages": dead_messages,
    "secret_keys_differ": secret_keys_differ,
    "coordinator_refused": coordinator_refused,
    "coordinator_unreachable": lambda _: setting("TOCSIN_COORDINATOR", f"zookeeper://{NOWHERE}", NOWHERE),
    "nodes_missing": nodes_missing,
    "partitions_unowned": lambda c: owner(c, "NULL", "3 partitions: 4-6"),
    "coordinators_differ": lambda c: owner(c, "'node-elsewhere'", "by node-elsewhere", "now()"),
    "partitions_disputed": lambda c: owner(
        c,
        "SELECT node_id FROM partition_claims c WHERE c.node_id <> partitions.owner LIMIT 1",
        "3 partitions, 4-6",
    ),
    "broker_unreachable": lambda c: setting(
        "TOCSIN_BROKER_URL", f"amqp://{NOWHERE}//;{c.broker_url}", NOWHERE
    ),
    "broker_rights_missing": broker_rights_missing,
    "broker_old": lambda _: demand(services, "OLDEST_RABBITMQ", (99, 0)),
    "broker_blocked": broker_blocked,
    "queues_missing": lambda c: dead_queue(c, again=False),
    "queues_changed": lambda c: dead_queue(c, again=True),
    "queues_unserved": queues_unserved,
    "code_shared": lambda c: worker_of_teams(c, None, "every team can execute the code of these workers: w"),
    "team_unserved": lambda c: worker_of_teams(c, ["billing"], "serves the team other"),
    "release_unserved": release_unserved,
    "workers_lost": lambda c: changed(
        c,
        "INSERT INTO workers (worker_id, tiers, slots, expires_at) VALUES ('gone', '{batch}', 1, now())",
        "DELETE FROM workers WHERE worker_id = 'gone'",
        "gone",
    ),
    "broker_differs": lambda c: changed(
        c,
        "INSERT INTO workers (worker_id, tiers, queues, slots, version, features, expires_at)"
        f" VALUES ('apart', '{{batch}}', '{{}}', 1, '{__version__}', '{{broker.Redis}}', now() + '1 hour')",
        "DELETE FROM workers WHERE worker_id = 'apart'",
        "worker apart reads Redis, but node",
    ),
    "workers_differ": lambda c: changed(
        c, "UPDATE workers SET version = '0.0.1'", f"UPDATE workers SET version = '{__version__}'", "(0.0.1)"
    ),
    "provider_unreachable": lambda _: setting("TOCSIN_OIDC_ISSUER", f"http://{NOWHERE}", NOWHERE),
    "tokens_expire": lambda c: changed(
        c,
        "INSERT INTO tokens (token_id, namespace, name, role, hash, created_by, created_at, expires_at, last_used_at)"
        " VALUES ('0123456789ab', 'billing', 'ci', 'editor', '', 'test', now(), now() + interval '13 days', now())",
        "DELETE FROM tokens WHERE token_id = '0123456789ab'",
        "ci of billing (0123456789ab)",
    ),
    "tokens_read_all_teams": lambda c: changed(
        c,
        "INSERT INTO tokens (token_id, namespace, name, role, hash, created_by, created_at)"
        " VALUES ('0123456789ab', 'default', 'shop', 'editor', '', 'test', now())",
        "UPDATE tokens SET revoked_at = now(), token_id = 'revoked' WHERE token_id = '0123456789ab'",
        "shop (0123456789ab)",
    ),
    "notices_undelivered": lambda c: changed(
        c,
        "INSERT INTO notices (partition_id, namespace, channel, cause, key, count, closing, opened_at, changed_at, failed_at)"
        " VALUES (1, 'billing', 'alerts', 'timeout', 'k', 1, true, now(), now(), now())",
        "DELETE FROM notices",
        "alerts of billing",
    ),
    "maintenance": maintenance,
    "workers_cordoned": workers_cordoned,
    "check_failed": check_failed,
}


def test_healthy_cluster(cluster: Cluster) -> None:
    """The doctor runs as a user would run it."""
    assert tocsin("doctor", **cluster.env) == (0, "", "no problems found\n")


def test_partitions_are_listed_by_node(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name, value in cluster.env.items():
        monkeypatch.setenv(name, value)
    assert run(["partition", "list", "-o", "json"]) == 0
    groups = json.loads(capsys.readouterr().out)
    assert [(group["shard"], group["state"], len(group["nodes"])) for group in groups] == [
        ("0-1023", "owned", 1)
    ] * 2
    assert sum(group["count"] for group in groups) == 1024
    with owner(cluster, "NULL", ""):
        assert run(["partition", "list"]) == 1
    assert re.search(r"^0-1023 +unowned +\S+ +\d +[4-6]", capsys.readouterr().out, re.MULTILINE)


@pytest.mark.ci_cases(
    "packages_overlap", "entry_refused", "database_unreachable", "schema_behind", "days_missing",
    "triggers_set_aside", "workers_lost", "slots_awaited", "broker_rights_missing",
)  # fmt: skip
@pytest.mark.parametrize("code", FAULTS)
def test_injected_fault_yields_exactly_one_finding(code: str, cluster: Cluster, doctor: Doctor) -> None:
    with FAULTS[code](cluster) as (env, word):
        findings = doctor(**env)
    assert [finding["code"] for finding in findings] == [code]
    assert word in findings[0]["seen"] + findings[0]["fix"]
    assert doctor() == []


def test_slots_are_not_blamed_for_a_pool_without_a_worker(cluster: Cluster, doctor: Doctor) -> None:
    with slots_awaited(cluster):
        cluster.sql.execute("UPDATE overflow SET queue = replace(queue, 'narrow', 'abandoned')")
        codes = [finding["code"] for finding in doctor()]
        cluster.sql.execute("UPDATE overflow SET queue = replace(queue, 'abandoned', 'narrow')")
    assert "slots_awaited" not in codes


def test_database_with_a_newer_schema_is_examined(cluster: Cluster, doctor: Doctor) -> None:
    with schema(cluster, "9999"), days_kept(cluster):
        levels = {finding["code"]: finding["level"] for finding in doctor()}
    assert levels == {"schema_newer": "note", "days_kept": "warning"}


def test_pooler_without_a_direct_connection_is_reported(
    cluster: Cluster, doctor: Doctor, pgbouncer: PgBouncer
) -> None:
    url = cluster.platform.database_url
    assert [finding["code"] for finding in doctor(TOCSIN_DATABASE_URL=pgbouncer.url_of(url))] == [
        "direct_url_missing"
    ]
    assert doctor(TOCSIN_DATABASE_URL=pgbouncer.url_of(url), TOCSIN_DIRECT_URL=url) == []
    (finding,) = doctor(TOCSIN_DIRECT_URL=f"postgresql://{NOWHERE}/none")
    assert "TOCSIN_DIRECT_URL" in finding["fix"]


def test_containers_need_a_worker_with_an_engine(cluster: Cluster, doctor: Doctor) -> None:
    body = {"name": "boxed", "task": {"docker": {"image": "busybox"}}}
    cluster.platform.client.post("/jobs", json=body).raise_for_status()
    (finding,) = doctor()
    assert finding["code"] == "queues_unserved"
    assert "TOCSIN_DOCKER_URL=… tocsin worker --tier default" in finding["fix"]
    cluster.platform.client.delete("/jobs/name:boxed").raise_for_status()


def test_total_outage_names_each_component(doctor: Doctor) -> None:
    away = {
        "TOCSIN_DATABASE_URL": f"postgresql://{NOWHERE}/none",
        "TOCSIN_BROKER_URL": f"amqp://{NOWHERE}//",
        "TOCSIN_COORDINATOR": f"zookeeper://{NOWHERE}",
    }
    codes = [finding["code"] for finding in doctor(**away)]
    assert codes == ["database_unreachable", "broker_unreachable", "coordinator_unreachable"]


@pytest.mark.gate
@pytest.mark.long
def test_clock_that_is_wrong(cluster: Cluster) -> None:
    command = [sys.executable, "-m", "tocsin_cli", "doctor", "-o", "wide"]
    env = {**cluster.env, "LD_PRELOAD": str(FAKETIME.file()), "FAKETIME": "+60s"}
    with Process(command, env=env, name="doctor") as process:
        assert process.wait() == 1
    (finding_line,) = process.text("stdout").splitlines()[1:]
    assert re.match(r"warning +clock_skew +this machine's clock is (59|60) s ahead of", finding_line)


def test_every_kind_of_finding_is_planted() -> None:
    of_two_shards = {
        "partitions_duplicated",
        "partitions_lost",
        "shard_unknown",
    }  # tests/e2e/test_procedures.py
    of_private_servers = {"archive_failing", "disk_full"}  # tests/platform/diagnosis/test_storage.py
    assert {*FAULTS, "direct_url_missing", "clock_skew", *of_private_servers, *of_two_shards} == set(KINDS)


def test_api_reports_the_role_of_nodes_and_not_its_own(cluster: Cluster, pgbouncer: PgBouncer) -> None:
    """The API needs neither to own the tables nor to have a direct address."""

    def codes(url: str) -> list[str]:
        settings = Settings(database_url=url, broker_url=cluster.platform.broker_url)
        return [finding.code for finding in examination.examine(settings, services.CHECKS)]

    assert codes(pgbouncer.url_of(cluster.platform.database_url)) == []
    with role_without_tables(cluster.platform.database_url) as url:
        assert codes(url) == []
        with connect(url) as node:
            node.execute("SET application_name = 'tocsin beat other'")
            assert codes(url) == ["role_not_owner"]
