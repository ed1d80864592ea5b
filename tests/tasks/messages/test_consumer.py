"""Worker behaviour with dead letters, deleted queues, dead brokers, full capacity, pools and slots."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

import pytest
from celery import Celery
from kombu import Connection

from tests.support.patience import PATIENCE, eventually
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitCluster, RabbitNode
from tests.support.receiver import Receiver
from tests.support.relay import Relay
from tests.support.table import Table, publisher
from tocsin.config.queues import DEAD, consumed, parse_queue
from tocsin.model.status import Tier

pytestmark = pytest.mark.gate

Start = Callable[..., Process]


def dead_letters(url: str, count: int) -> list[tuple[str, str]]:
    """Wait for this many dead letters and consume them; return the reason and body of each."""
    letters: list[tuple[str, str]] = []

    def take(message: object) -> None:
        death = message.headers["x-death"][0]  # type: ignore[attr-defined]
        body = message.body  # type: ignore[attr-defined]
        letters.append(
            (death["reason"], body if isinstance(body, str) else bytes(body).decode(errors="replace"))
        )

    with Connection(url) as connection:
        connection.connect()
        amqp, channel = connection.connection, connection.channel()
        channel.basic_consume(DEAD, no_ack=True, callback=lambda m: take(channel.message_to_python(m)))
        while len(letters) < count:
            amqp.drain_events(timeout=PATIENCE)
    return letters


def put(url: str, body: bytes, **properties: object) -> None:
    """Publish an arbitrary message to the queue of the tier `default`."""
    with Connection(url) as connection:
        channel = connection.channel()
        channel.basic_publish(channel.prepare_message(body, **properties), routing_key="tocsin.default")


def test_unreadable_message_becomes_a_dead_letter(
    rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    worker = start_worker(rabbitmq_vhost)
    publish = publisher(rabbitmq_vhost)
    publish("run_nonsense")
    publish("run_" + "0" * 46, 1, task="tocsin.run.unheard")
    headers = {"task": "tocsin.run.http", "id": "x", "root_id": "x"}
    put(
        rabbitmq_vhost,
        b"{not json",
        content_type="application/json",
        content_encoding="utf-8",
        headers=headers,
    )
    put(rabbitmq_vhost, b"\x80\x04.", content_type="application/x-python-serialize", headers=headers)
    put(rabbitmq_vhost, b"hello", content_type="text/plain")
    letters = dead_letters(rabbitmq_vhost, 5)
    assert {reason for reason, _ in letters} == {"rejected"}
    bodies = [body for _, body in letters]
    assert {"{not json", "hello"} < set(bodies)
    assert "run_nonsense" in {json.loads(body)[0][0] for body in bodies if body.startswith("[[")}
    worker.wait_for_line("message_rejected", skip=4)
    key = table.run(table.job(f"{receiver.url}/ok"))
    publish(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"


@pytest.mark.slow
def test_queue_that_is_deleted_is_made_again(
    rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    worker = start_worker(rabbitmq_vhost)
    with Connection(rabbitmq_vhost) as connection:
        connection.channel().queue_delete("tocsin.default")
    worker.wait_for_line("Connected to", skip=1)
    key = table.run(table.job(f"{receiver.url}/ok"))
    publisher(rabbitmq_vhost)(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"


@pytest.mark.slow
def test_virtual_host_that_is_gone_is_asked_for_at_a_pace(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    worker = start_worker(rabbitmq_vhost)
    name = rabbitmq_vhost.rsplit("/", 1)[1]
    rabbitmq_node.delete_vhost(name)
    worker.wait_for_line("broker_refused", skip=2)
    rabbitmq_node.add_vhost(name)
    worker.wait_for_line("Connected to", skip=1)
    key = table.run(table.job(f"{receiver.url}/ok"))
    publisher(rabbitmq_vhost)(key)
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"


@pytest.mark.slow
def test_lost_connection_is_logged_without_a_traceback(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, start_worker: Start
) -> None:
    worker = start_worker(rabbitmq_vhost)
    name = rabbitmq_vhost.rsplit("/", 1)[1]
    rabbitmq_node.delete_vhost(name)
    worker.wait_for_line("broker_refused")
    rabbitmq_node.add_vhost(name)
    worker.wait_for_line("Connected to", skip=1)
    assert "Traceback" not in worker.text()


@pytest.mark.slow
def test_pools_and_slots_are_consumed_by_those_who_serve_them(
    rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    """A worker of a pool leaves the others alone; one with a spread consumes the queue without a slot, too."""
    own_run, plain, foreign_run = (table.run(table.job(f"{receiver.url}/ok")) for _ in range(3))
    table.conn.execute("UPDATE jobs SET pool = 'billing' WHERE job_id <> %s", (foreign_run.job_id,))
    publish = publisher(rabbitmq_vhost, pools="billing,default", queue_spread=2)
    publish(own_run, queue="tocsin.default.billing.1")
    publish(plain, queue="tocsin.default.billing")
    publish(foreign_run, queue="tocsin.default")
    worker = start_worker(rabbitmq_vhost, "--pool", "billing", queue_spread=2)
    worker.wait_for_line("pools=billing$")
    for key in (own_run, plain):
        assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert table.read(foreign_run) == "queued"
    start_worker(rabbitmq_vhost)
    assert table.wait(receiver, foreign_run, "succeeded") == "succeeded"


@pytest.mark.slow
def test_no_channel_has_more_consumers_than_amazon_mq_allows(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    publish = publisher(rabbitmq_vhost, queue_spread=6)
    queues = consumed(Tier, ["default"], 6)
    start_worker(rabbitmq_vhost, queue_spread=6)
    keys = [table.run(table.job(f"{receiver.url}/ok", tier=parse_queue(queue)[0])) for queue in queues]
    for key, queue in zip(keys, queues, strict=True):
        publish(key, queue=queue)
    assert {table.wait(receiver, key, "succeeded", "failed") for key in keys} == {"succeeded"}

    def channels():
        lines = rabbitmq_node.ctl("-s", "list_channels", "vhost", "consumer_count", "messages_unacknowledged")
        rows = [line.split() for line in lines.splitlines() if rabbitmq_vhost.endswith(f"/{line.split()[0]}")]
        return sorted((int(consumers), int(unacked)) for _, consumers, unacked in rows if int(consumers) > 1)

    eventually(lambda: channels() == [(4, 0), (10, 0), (10, 0)])


@pytest.mark.slow
def test_full_worker_leaves_messages_to_one_that_is_not(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    held = [table.run(table.job(f"{receiver.url}/hold")) for _ in range(2)]
    options = {"worker_slots": 2, "claim_batch": 10}
    start_worker(broker_url, **options)
    publish = publisher(broker_url)
    for key in held:
        publish(key)
    receiver.wait_for(count=2)
    waiting = [table.run(table.job(f"{receiver.url}/ok")) for _ in range(2)]
    for key in waiting:
        publish(key)
    eventually(lambda: table.conn.execute("SELECT FROM overflow").rowcount == 2)
    other = start_worker(broker_url, **options)
    for key in waiting:
        assert table.wait(receiver, key, "succeeded") == "succeeded"
    assert other.terminate() == 0
    receiver.release()
    later = [table.run(table.job(f"{receiver.url}/ok")) for _ in range(4)]
    for key in later:
        publish(key)
    for key in held + later:
        assert table.wait(receiver, key, "succeeded") == "succeeded"


@pytest.mark.slow
def test_no_message_waits_as_long_as_the_consumer_timeout(
    tmp_path: Path, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    """Runs longer than `consumer_timeout` in a worker that is full: the broker has nothing to complain of."""
    often = "[{rabbit, [{channel_tick_interval, 250}]}]."
    config = ["consumer_timeout = 4000"]
    with RabbitNode(tmp_path / "rabbitmq", config=config, advanced=often) as node:
        worker = start_worker(node.url, worker_slots=2, claim_batch=10, message_hold=1, drain_timeout=600)
        publish = publisher(node.url)
        slow = [table.run(table.job(f"{receiver.url}/slow?seconds=9")) for _ in range(2)]
        waiting = [table.run(table.job(f"{receiver.url}/slow?seconds=6")) for _ in range(4)]
        for key in slow + waiting:
            publish(key)
        for key in slow + waiting[:2]:
            assert table.wait(receiver, key, "succeeded") == "succeeded"
        receiver.wait_for(count=6)
        assert worker.terminate() == 0, "the drain is longer than the timeout, too"
        assert "PRECONDITION_FAILED" not in worker.text()
        assert "Connection to broker lost" not in worker.text()
    assert len(receiver.requests()) == 6


@pytest.fixture
def vhost(rabbitmq_cluster: RabbitCluster) -> Iterator[str]:
    """A virtual host of the test's own in the cluster."""
    name = f"test-{uuid4().hex[:12]}"
    rabbitmq_cluster.nodes[0].add_vhost(name)
    yield name
    rabbitmq_cluster.heal()
    rabbitmq_cluster.nodes[0].delete_vhost(name)


@pytest.mark.long
def test_broker_of_the_connection_is_killed(
    rabbitmq_cluster: RabbitCluster, vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    running, waiting = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    worker = start_worker(rabbitmq_cluster.urls_of(vhost), worker_slots=1, claim_batch=10, message_hold=60)
    node = rabbitmq_cluster.node_at(worker.wait_for_line("Connected to .*")[0])
    other_nodes = [each for each in rabbitmq_cluster.nodes if each is not node]
    publish = publisher(other_nodes[0].url_of(vhost))
    publish(running)
    receiver.wait_for()
    publish(waiting)
    node.kill()
    after = worker.wait_for_line("Connected to .*", skip=1)[0]
    assert rabbitmq_cluster.node_at(after) in other_nodes
    receiver.release()
    for key in (running, waiting):
        assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert len(receiver.requests(lambda request: bool(request.key))) == 2


@pytest.mark.long
def test_each_connection_has_a_new_queue_for_remote_control(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, start_worker: Start
) -> None:
    """RabbitMQ 4 keeps the queue of a dead broker locked; the oldest version that is tested here does not."""
    vhost = rabbitmq_vhost.rpartition("/")[2]

    def control_queues() -> set[str]:
        names = rabbitmq_node.ctl("list_queues", "-p", vhost, "name").split()
        return {name for name in names if name.endswith(".celery.pidbox")}

    start_worker(rabbitmq_vhost)
    (first,) = control_queues()
    rabbitmq_node.ctl("close_all_connections", "-p", vhost, "test")
    eventually(lambda: control_queues() - {first})
    with Celery(broker=rabbitmq_vhost, set_as_current=False) as app:
        (reply,) = app.control.ping(timeout=PATIENCE, limit=1)
        assert app.control.ping(list(reply), timeout=PATIENCE) == [reply]


@pytest.mark.slow
def test_broker_that_goes_silent_is_left_for_another(
    rabbitmq_cluster: RabbitCluster, vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    first, second, _ = rabbitmq_cluster.nodes
    with Relay(first.port) as relay:
        through = f"amqp://guest:guest@127.0.0.1:{relay.port}/{vhost}"
        worker = start_worker(through)
        relay.swallow_requests = relay.swallow_answers = True
        worker.wait_for_line("Connection to broker lost")  # TCP alone would not notice for minutes
    key = table.run(table.job(f"{receiver.url}/ok"))
    with Relay(first.port) as relay:
        through = f"amqp://guest:guest@127.0.0.1:{relay.port}/{vhost}"
        relay.swallow_requests = relay.swallow_answers = True
        start_worker(f"{through};{second.url_of(vhost)}")
        publisher(second.url_of(vhost))(key)
        assert table.wait(receiver, key, "succeeded") == "succeeded"


@pytest.mark.slow
def test_worker_that_the_broker_refused_serves_no_queue(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    """Its user may use the queues of runs, and not those of Celery's remote control."""
    vhost = rabbitmq_vhost.rpartition("/")[2]
    own = r"^tocsin\..*"
    rabbitmq_node.set_permissions(vhost, "guest", own, ".*", own)
    worker = start_worker(rabbitmq_vhost, line="broker_refused .* access to", heartbeat_interval=0.5)
    served = "SELECT queues FROM workers"
    eventually(lambda: table.conn.execute(served).fetchall() == [([],)])
    rabbitmq_node.set_permissions(vhost, "guest", ".*", ".*", ".*")
    worker.wait_for_line("worker_ready")
    publisher(rabbitmq_vhost)(key := table.run(table.job(f"{receiver.url}/ok")))
    assert table.wait(receiver, key, "succeeded") == "succeeded"
    eventually(lambda: table.conn.execute(served).fetchall() != [([],)])
