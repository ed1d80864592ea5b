"""Real faults: each alert fires and resolves with its fault, and every dashboard query works."""

from __future__ import annotations

import importlib.util
import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest

from delayed.shop import make_app
from tests.e2e import workflow_load
from tests.support.databases import Databases, libpq
from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.prometheus import Prometheus
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver
from tests.support.relay import Relay
from tests.support.shards import away
from tocsin import Client
from tocsin.store.schema import days
from tocsin_cli import main

pytestmark = pytest.mark.slow


def _quick(rules: str) -> str:
    """Shorten the rules' durations from minutes to seconds."""
    rules = re.sub(r"for: \d+m", "for: 1s", rules)
    return re.sub(r"\[\d+m\]|offset \d+m", lambda m: re.sub(r"\d+m", "20s", m[0]), rules)


class Cluster:
    """Two shards, a node and a worker behind a relay to the broker, watched by Prometheus."""

    def __init__(self, platform: Platform, relay: Relay, directory: Path) -> None:
        self.platform, self.relay = platform, relay
        ports = [reserve_port(), reserve_port()]
        # The worker is first: a node would report that there is none until its next count.
        self.worker = platform.worker(TOCSIN_METRICS=f"127.0.0.1:{ports[1]}", **workflow_load.environment())
        platform.node(TOCSIN_METRICS=f"127.0.0.1:{ports[0]}")
        targets = [f"127.0.0.1:{port}" for port in ports] + [f"{platform.client.base_url.netloc.decode()}"]
        rules = _quick((ROOT / "ops/prometheus/alerts.yml").read_text())
        self.prometheus = Prometheus(directory / "prometheus", targets, rules)

    def wait_for(self, alert: str) -> None:
        self.platform.wait(lambda: alert in self.prometheus.firing())

    def wait_for_quiet(self) -> None:
        self.platform.wait(lambda: not self.prometheus.firing())


@pytest.fixture
def cluster(
    sharded: str, shard_urls: list[str], rabbitmq_node: RabbitNode, rabbitmq_vhost: str, tmp_path: Path
) -> Iterator[Cluster]:
    with Relay(rabbitmq_node.port) as relay:
        broker = rabbitmq_vhost.replace(f":{rabbitmq_node.port}/", f":{relay.port}/")
        with Platform(sharded, broker, watched=shard_urls[0]) as platform:
            made = Cluster(platform, relay, tmp_path)
            with made.prometheus:
                platform.wait(lambda: made.prometheus.query("sum(tocsin_partitions) == 1024"))
                yield made


@pytest.mark.long
def test_alerts_fire_and_resolve(
    cluster: Cluster,
    databases: Databases,
    shard_urls: list[str],
    receiver: Receiver,
    rabbitmq_node: RabbitNode,
) -> None:
    platform = cluster.platform
    cluster.wait_for_quiet()

    cluster.relay.swallow_requests = True
    cluster.wait_for("TocsinBrokerDown")
    cluster.relay.heal()
    cluster.wait_for_quiet()

    job = platform.create("tick", f"{receiver.url}/ok", schedule={"every": "1s"})
    with rabbitmq_node.memory_alarm():
        cluster.wait_for("TocsinBrokerBlocked")
    platform.quiet(job)
    cluster.wait_for_quiet()

    with away(databases, shard_urls[1]):
        cluster.wait_for("TocsinShardDown")
    cluster.wait_for_quiet()

    last = max(days.existing(platform.database))
    platform.database.execute(f"DROP TABLE runs_{last - timedelta(days=1):%Y%m%d}".encode())
    cluster.wait_for("TocsinDaysMissing")
    days.make_ahead(platform.database, back=1, ahead=7)
    cluster.wait_for_quiet()

    job = platform.create("locked", f"{receiver.url}/ok", schedule={"every": "1s"})
    home = next(url for url in shard_urls if _has(url, job))
    with psycopg.connect(libpq(home)) as conn:  # a forgotten transaction
        conn.execute("SELECT 1 FROM triggers FOR UPDATE")
        cluster.wait_for("TocsinSchedulesOverdue")
    cluster.wait_for_quiet()
    platform.quiet(job)

    broken = platform.create("broken", f"{receiver.url}/status/400", retryPolicy={"maxAttempts": 1})
    platform.wait_for_end(platform.trigger(broken))
    cluster.wait_for("TocsinDeadLettersGrow")
    cluster.wait_for("TocsinFailuresUnresolved")
    platform.client.post("/dead-letters/discard", json={"filter": {}, "expect": 1}).raise_for_status()
    cluster.wait_for_quiet()

    cluster.worker.kill()
    cluster.wait_for("TocsinWorkerLost")
    cluster.wait_for("TocsinNoWorkers")
    platform.worker()
    # A lost worker is reported for ten minutes, so the test moves its expiry back.
    platform.database.execute(
        "UPDATE workers SET expires_at = expires_at - interval '10 minutes' WHERE expires_at < clock_timestamp()"
    )
    cluster.wait_for_quiet()


@pytest.mark.parametrize("count", [3, pytest.param(1000, marks=pytest.mark.long)])
def test_bad_deployment_raises_an_alert_and_one_action_repairs_it(
    cluster: Cluster, shard_urls: list[str], count: int, capsys: pytest.CaptureFixture[str]
) -> None:
    platform, client = cluster.platform, cluster.platform.client
    environment = workflow_load.environment() | {
        "TOCSIN_WORKFLOWS": "workflows.payments",
        "TOCSIN_POOLS": "shop",
    }
    bad_worker = platform.worker(**environment, BAD_DEPLOYMENT="1")
    for number in range(count):
        body = {"workflow": "workflows.payments.pay", "args": [number], "pool": "shop"}
        client.post("/workflows", json=body).raise_for_status()

    def backoffs_are_long() -> bool:
        """Postpone each fourth attempt, as if the activity had been failing for hours."""
        statement = (
            "UPDATE triggers SET fire_at = now() + interval '1 hour' WHERE kind = 'run' AND attempt > 3"
        )
        postponed_count = 0
        for url in shard_urls:
            with psycopg.connect(libpq(url)) as conn:
                postponed_count += conn.execute(statement).rowcount
        return postponed_count == count

    platform.wait(backoffs_are_long)
    cluster.wait_for("TocsinWorkflowsStuck")
    platform.wait(
        lambda: cluster.prometheus.query(f'sum(tocsin_workflows_stuck{{team="default"}}) == {count}')
    )
    bad_worker.terminate()
    platform.worker(**environment)
    assert client.get("/workflow-counts").json()["stuck"]["count"] == count

    server = str(client.base_url).removesuffix("/").removesuffix("/v1")
    assert main.run(["workflow", "retry-now", "--stuck", "--expect", str(count), "--server", server]) == 0
    assert f"retried: {count} workflows" in capsys.readouterr().err.replace(",", "")
    platform.wait(lambda: not client.get("/workflow-counts").json()["running"]["count"])
    assert len(client.get("/workflows?status=succeeded&limit=1000").json()["items"]) == count
    platform.wait(lambda: "TocsinWorkflowsStuck" not in cluster.prometheus.firing())


@pytest.mark.long
def test_healthy_installation_raises_no_alert(cluster: Cluster, receiver: Receiver) -> None:
    """Each intended wait is longer than the five seconds of TocsinRunsStartLate."""
    platform, ok, slow = cluster.platform, f"{receiver.url}/ok", f"{receiver.url}/slow?seconds=8"
    cluster.wait_for_quiet()
    began, often = platform.now(), {"schedule": {"every": "10s"}, "concurrency": "allow"}
    platform.create("alerts", "", task={"notice": {"webhook": ok}})
    jobs = [
        platform.create("extract", slow, **often, notify="alerts", serviceLevel={"succeedWithin": "5m"}),
        platform.create("load", ok, **often, after="extract"),
        *(platform.create(f"spread-{n}", ok, schedule={"every": "10s", "jitter": "9s"}) for n in range(10)),
        *(platform.create(f"limited-{n}", slow, concurrency={"key": "partner", "max": 1}) for n in range(2)),
        platform.create("queued", slow, concurrency="queue"),
        platform.create("skipping", slow, schedule={"every": "2s"}, concurrency="skip"),
        platform.create(
            "flaky", f"{receiver.url}/status/503?times=1", **often, retryPolicy={"initial": "8s"}
        ),
        platform.create("celery", "", **often, task={"celery": {"name": "shop.pay"}}),
        platform.create("hourly", ok, schedule="@hourly"),
        platform.create("paused", ok, **often),
        workflow_load.start(platform),
    ]
    platform.client.post("/jobs/name:paused/pause", json={}).raise_for_status()
    for name in ("limited-0", "limited-1", "queued", "queued", "alerts"):
        platform.trigger(f"name:{name}")
    earlier = began - timedelta(hours=5)
    platform.client.post(
        "/jobs/name:paused/runs", json={"nominalTime": earlier.isoformat()}
    ).raise_for_status()
    span = {"from": earlier.isoformat(), "to": began.isoformat()}
    platform.client.post("/jobs/name:hourly/backfills", json=span).raise_for_status()
    with make_app(platform.broker_url, None, queue="shop") as app:
        app.send_task("same", [1], countdown=8)
    later = {"workflow": "workflows.steady.order", "args": [5], "delay": "8s"}
    platform.client.post("/workflows", json=later).raise_for_status()
    with Client(str(platform.client.base_url)) as client:
        assert client.start_workflow("workflows.steady.reminder").result() == 20
    platform.client.post("/jobs/name:paused/resume", json={}).raise_for_status()
    platform.wait(lambda: len(platform.runs("name:load", status="succeeded")) >= 3)
    for job in jobs:
        platform.wait(lambda job=job: platform.runs(job, status="succeeded"))
    seconds = int((platform.now() - began).total_seconds())
    assert cluster.prometheus.query(f"max_over_time(ALERTS[{seconds}s])") == []


def _has(url: str, job: str) -> bool:
    with psycopg.connect(libpq(url)) as conn:
        return (
            conn.execute("SELECT 1 FROM jobs WHERE job_id::text = %s", (_uuid(job),)).fetchone() is not None
        )


def _uuid(job: str) -> str:
    text = job.removeprefix("job_")
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


@pytest.mark.gate
@pytest.mark.long
def test_every_dashboard_query_returns_data(cluster: Cluster, receiver: Receiver) -> None:
    spec = importlib.util.spec_from_file_location("dashboard", ROOT / "ops/grafana/dashboard.py")
    assert spec is not None
    assert spec.loader is not None
    dashboard = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(dashboard)
    assert (ROOT / "ops/grafana/tocsin.json").read_text() == dashboard.render(), (
        "run ops/grafana/dashboard.py"
    )

    platform = cluster.platform
    platform.create("steady", f"{receiver.url}/ok", schedule={"every": "1s"})
    platform.create(
        "flaky", f"{receiver.url}/status/503", schedule={"every": "1s"}, retryPolicy={"initial": "0s"}
    )
    platform.create("slow", f"{receiver.url}/hold", schedule={"every": "1s"}, concurrency={"overlap": "skip"})
    left = {query.replace("$__rate_interval", "30s") for query in dashboard.queries()}

    def answered() -> bool:
        left.difference_update([query for query in left if cluster.prometheus.query(query)])
        return not left

    platform.wait(answered)
