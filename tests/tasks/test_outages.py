"""Worker behaviour during temporary outages of the broker or the database."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psycopg
import pytest
from kombu import Connection

from tests.support.databases import Databases, libpq
from tests.support.patience import eventually
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver
from tests.support.table import Table, publisher
from tocsin.config.settings import Settings
from tocsin.config.topology import depth
from tocsin.ids import RunKey
from tocsin_tasks.app import make_app

Start = Callable[..., Process]


@pytest.mark.slow
def test_after_a_lost_broker_connection_each_run_is_still_executed_once(
    rabbitmq_node: RabbitNode, rabbitmq_vhost: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    """With one slot, the second message waits unacked and is redelivered on the new connection."""
    held, waiting = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    worker = start_worker(rabbitmq_vhost, worker_slots=1, claim_batch=10)
    publish = publisher(rabbitmq_vhost)
    publish(held)
    receiver.wait_for()
    publish(waiting)
    rabbitmq_node.ctl("close_all_connections", "--vhost", rabbitmq_vhost.rpartition("/")[2], "test")
    worker.wait_for_line("Connection to broker lost")
    worker.wait_for_line("Connected to", skip=1)
    receiver.release()
    for key in (held, waiting):
        assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    later = table.run(table.job(f"{receiver.url}/ok"))
    publish(later)
    table.wait(receiver, later, "succeeded")
    assert len(receiver.requests(lambda r: bool(r.key))) == 3
    assert "PRECONDITION_FAILED" not in worker.text()
    assert worker.terminate() == 0


CLOSED = ("ALLOW_CONNECTIONS false", "ALLOW_CONNECTIONS true")
# Like a standby before its promotion.
READ_ONLY = ("SET default_transaction_read_only = on", "RESET default_transaction_read_only")


@contextmanager
def closed(databases: Databases, url: str, how: tuple[str, str] = CLOSED) -> Iterator[None]:
    """Cut the workers' connections and make the database unusable for them within this block."""
    name = psycopg.conninfo.conninfo_to_dict(libpq(url))["dbname"]
    with psycopg.connect(libpq(databases.server.url_of("postgres")), autocommit=True) as conn:
        conn.execute(f"ALTER DATABASE {name} {how[0]}")
        conn.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = %s AND application_name = 'tocsin worker'",
            (name,),
        )
        try:
            yield
        finally:
            conn.execute(f"ALTER DATABASE {name} {how[1]}")


@pytest.mark.slow
@pytest.mark.parametrize("how", [CLOSED, READ_ONLY], ids=["closed", "read-only"])
def test_results_and_claims_during_a_database_outage_are_completed_later(
    databases: Databases,
    database_url: str,
    redis_url: str,
    table: Table,
    receiver: Receiver,
    start_worker: Start,
    how: tuple[str, str],
) -> None:
    running, new = (table.run(table.job(f"{receiver.url}/{path}")) for path in ("hold", "ok"))
    worker = start_worker(redis_url, heartbeat_interval=200)
    publish = publisher(redis_url)
    publish(running)
    receiver.wait_for()
    with closed(databases, database_url, how):
        publish(new)
        worker.wait_for_line("shard_unreachable")
        receiver.release()
        worker.wait_for_line("shard_unreachable", skip=1)  # the finish, after the claim
    for key in (running, new):
        assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert len(receiver.requests(lambda r: bool(r.key))) == 2


def test_without_the_database_an_attempt_is_cut_when_its_lease_has_run_out(
    databases: Databases,
    database_url: str,
    redis_url: str,
    table: Table,
    receiver: Receiver,
    start_worker: Start,
) -> None:
    key = table.run(table.job(f"{receiver.url}/hold"))
    worker = start_worker(redis_url, run_lease=2, heartbeat_interval=1)
    publisher(redis_url)(key)
    receiver.wait_for()
    with closed(databases, database_url):
        worker.wait_for_line(f"lease_lost run_id={key}")
    assert table.read(key, "status, finished_at") == ("running", None)
    assert worker.terminate() == 0


@pytest.mark.slow
def test_messages_go_back_to_the_broker_when_the_shard_stays_away(
    databases: Databases,
    database_url: str,
    redis_url: str,
    table: Table,
    receiver: Receiver,
    start_worker: Start,
) -> None:
    key = table.run(table.job(f"{receiver.url}/ok"))
    worker = start_worker(redis_url)
    with closed(databases, database_url):
        publisher(redis_url)(key)
        worker.wait_for_line("messages_returned messages=1")
    assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"


def are_delivered(connection: Connection, keys: list[RunKey]) -> bool:
    """Return whether a worker has received the messages of these runs, so that the broker can redeliver them."""
    if connection.transport.driver_type != "redis":
        return not depth(connection, "tocsin.default")
    # kombu pops a message and then records it. A kill in between loses the message, which only a node sends again.
    records = b"".join(connection.default_channel.client.hvals("tocsin:unacked")).decode()
    return all(str(key) in records for key in keys)


@pytest.mark.slow
def test_messages_of_a_dead_worker_go_to_the_next_one(
    broker_url: str, table: Table, receiver: Receiver, start_worker: Start
) -> None:
    job = table.job(f"{receiver.url}/hold")
    keys = [table.run(job, back=number) for number in range(4)]
    first = start_worker(broker_url, worker_slots=2, message_hold=600)
    publish = publisher(broker_url)
    for key in keys[:2]:
        publish(key)
    receiver.wait_for(count=2)
    with (
        make_app(Settings(broker_url=broker_url)).connection_for_write() as connection,
        table.conn.transaction(),
    ):
        table.conn.execute("LOCK TABLE overflow")  # so the worker keeps the next messages
        for key in keys[2:]:
            publish(key)
        eventually(lambda: are_delivered(connection, keys[2:]))
        first.kill()
    receiver.release()
    waiting = [key for key in keys if table.read(key) == "queued"]
    assert len(waiting) == 2
    # On Redis, a worker restores the messages older than its own lease; this worker executes none of them.
    start_worker(broker_url, "--tier", "batch", run_lease=2, heartbeat_interval=0.5, message_hold=1)
    start_worker(broker_url)
    for key in waiting:
        assert table.wait(receiver, key, "succeeded", "failed") == "succeeded"
    assert [len(receiver.requests(lambda r, key=key: r.key == str(key))) for key in waiting] == [1, 1]
