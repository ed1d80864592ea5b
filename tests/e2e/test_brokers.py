"""The whole path while RabbitMQ loses nodes, queues and messages: every run is executed, once."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta
from uuid import uuid4

import pytest
from kombu import Connection

from tests.support.burst import make_burst
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.rabbitmq import RabbitCluster, RabbitNode
from tests.support.receiver import Receiver
from tests.support.relay import Relay
from tocsin.config.queues import DEAD

pytestmark = [pytest.mark.slow, pytest.mark.gate]


RUNS = 1_000


@pytest.fixture
def on_a_cluster(
    database_url: str, rabbitmq_cluster: RabbitCluster
) -> Iterator[tuple[Platform, RabbitCluster]]:
    """Start a platform on a private virtual host, with all nodes available for failover."""
    name = f"test-{uuid4().hex[:12]}"
    rabbitmq_cluster.nodes[0].add_vhost(name)
    with Platform(database_url, rabbitmq_cluster.urls_of(name)) as platform:
        yield platform, rabbitmq_cluster
    rabbitmq_cluster.heal()
    rabbitmq_cluster.nodes[0].delete_vhost(name)


def test_rabbitmq_node_killed_amid_a_burst_costs_no_run(
    on_a_cluster: tuple[Platform, RabbitCluster], receiver: Receiver
) -> None:
    """The killed node is the one that the beat node publishes to, with some messages unconfirmed."""
    platform, cluster = on_a_cluster
    beat = platform.node(TOCSIN_PUBLISH_WINDOW="100")
    platform.worker()
    node = cluster.node_at(beat.wait_for_line("publisher_connected .*")[0])
    make_burst(platform.database_url, f"{receiver.url}/ok", RUNS, platform.now() + timedelta(seconds=3))
    receiver.wait_for(count=1)
    node.process.send_signal(signal.SIGKILL)
    beat.wait_for_line("publisher_connected", skip=1)
    receiver.wait_for(count=RUNS)
    platform.wait(
        lambda: (
            not platform.database.execute("SELECT FROM runs WHERE status <> 'succeeded' LIMIT 1").fetchall()
        )
    )
    assert platform.database.execute("SELECT count(*) FROM runs").fetchone() == (RUNS,)
    keys = [request.key for request in receiver.requests()]
    assert (len(keys), len(set(keys))) == (RUNS, RUNS)


@pytest.fixture
def platform_and_node(
    database_url: str, rabbitmq_node: RabbitNode, rabbitmq_vhost: str
) -> Iterator[tuple[Platform, RabbitNode, str]]:
    with Platform(database_url, rabbitmq_vhost) as platform:
        yield platform, rabbitmq_node, rabbitmq_vhost


@pytest.mark.long
def test_run_whose_message_was_delivered_too_often_is_published_again(
    platform_and_node: tuple[Platform, RabbitNode, str], receiver: Receiver
) -> None:
    """The delivery limit dead-letters the message; the run in Postgres is unaffected."""
    platform, rabbit, url = platform_and_node
    first = platform.node()
    policy = ["set_policy", "-p", url.rpartition("/")[2], "few", "^tocsin", '{"delivery-limit": 2}']
    rabbit.ctl(*policy, "--apply-to", "queues")
    run_id = platform.trigger(platform.create("stormy", f"{receiver.url}/ok"))
    platform.wait(lambda: platform.run(run_id)["status"] == "queued")
    with Connection(url) as connection:
        channel = connection.channel()
        returns = 0
        while (letter := channel.basic_get(DEAD, no_ack=True)) is None:
            if (message := channel.basic_get("tocsin.default")) is not None:
                channel.basic_reject(message.delivery_tag, requeue=True)
                returns += 1
        assert returns == 3
        assert letter.headers["x-death"][0]["reason"] == "delivery_limit"
    assert platform.run(run_id)["status"] == "queued"
    assert first.terminate() == 0
    platform.worker()
    platform.node(TOCSIN_REPUBLISH_AFTER="1")
    assert platform.wait_for_end(run_id)["status"] == "succeeded"
    assert len(receiver.requests()) == 1


@pytest.mark.long
def test_pool_selects_the_worker_and_an_edit_moves_waiting_runs(
    platform: Platform, receiver: Receiver
) -> None:
    platform.node()
    platform.worker(TOCSIN_POOLS="first")
    job = platform.create(
        "pooled",
        f"{receiver.url}/status/503?times=1",
        pool="first",
        retryPolicy={"initial": "1h", "max": "1h", "jitter": "none"},
    )
    run_id = platform.trigger(job)
    platform.wait(lambda: (run := platform.run(run_id))["attempts"] and run["status"] == "scheduled")
    answer = platform.client.patch(f"/jobs/{job}", json={"pool": "second"})
    assert answer.status_code == 200, answer.text
    platform.client.post(f"/runs/{run_id}/start-now").raise_for_status()
    platform.wait(lambda: platform.run(run_id)["status"] == "queued")
    platform.worker(TOCSIN_POOLS="second")
    assert platform.wait_for_end(run_id)["attempt"] == 2


def test_node_without_a_broker_holds_nothing_up(
    database_url: str, rabbitmq_node: RabbitNode, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    """Covers a broker that is unavailable at startup and one that is lost later."""
    with Platform(database_url, rabbitmq_vhost) as platform, ExitStack() as way:
        relay = way.enter_context(Relay(rabbitmq_node.port))
        own_way = rabbitmq_vhost.replace(f":{rabbitmq_node.port}/", f":{relay.port}/")
        platform.node()
        platform.worker()
        platform.process("beat", TOCSIN_BROKER_URL=f"amqp://127.0.0.1:{reserve_port()}//").wait_for_line(
            "beat_waits"
        )
        cut_off = platform.node(TOCSIN_BROKER_URL=own_way)
        way.close()
        cut_off.wait_for_line("beat_withdraws")
        jobs = [platform.create(f"job-{n}", f"{receiver.url}/ok") for n in range(20)]
        for run in [platform.trigger(job) for job in jobs]:
            assert platform.wait_for_end(run)["status"] == "succeeded"
