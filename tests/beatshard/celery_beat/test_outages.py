"""Outages of the team's broker and of its result backend: each scheduled time is sent once."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from kombu import Connection

from tests.beatshard.celery_beat.beat_processes import beat
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.services import REDIS
from tocsin.embedded import EmbeddedBroker
from tocsin.ids import parse_run_id
from tocsin.store.shards import connect

pytestmark = pytest.mark.slow

OUTAGE = 15.0  # seconds: longer than the timeout for a silent broker


class Team:
    """Record of the messages that the team's queue has received."""

    def __init__(self, url: str, options: dict[str, Any] | None = None) -> None:
        self._arguments = {"transport_options": options or {}}
        self._url = url
        self.received: Counter[int] = Counter()  # by scheduled second

    def wait_for(self, count: int) -> None:
        """Take messages until this many more have come."""
        deadline = time.monotonic() + PATIENCE
        with Connection(self._url, **self._arguments) as connection:
            # With acknowledgements, so that prefetched messages return to the queue for the next call.
            queue = connection.SimpleQueue("team")
            for _ in range(count):
                message = queue.get(timeout=deadline - time.monotonic())
                message.ack()
                key = parse_run_id(message.headers["id"])
                assert key is not None
                self.received[key.scheduled_us // 1_000_000] += 1

    def wait_for_retries(self) -> None:
        """Take messages until no second is missing; a retried time arrives after newer ones."""
        deadline = time.monotonic() + PATIENCE
        while len(self.received) <= max(self.received) - min(self.received) and time.monotonic() < deadline:
            self.wait_for(1)

    def report(self, outage: str) -> list[int]:
        """Return the seconds that are missing or were sent more than once, and print the counts."""
        expected = range(min(self.received), max(self.received) + 1)
        wrong = [second for second in expected if self.received[second] != 1]
        print(
            f"{outage}: {len(expected)} scheduled, {sum(self.received.values())} received, {len(wrong)} wrong"
        )
        return wrong


@contextmanager
def nothing_being_sent(database_url: str) -> Iterator[None]:
    """Keep the beat from firing: a task that is being sent when an outage begins may arrive twice."""
    with connect(database_url) as conn, conn.transaction():
        conn.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
        eventually(lambda: conn.execute("SELECT FROM triggers WHERE kind = 'schedule' FOR UPDATE").rowcount)
        eventually(lambda: not conn.execute("SELECT FROM runs WHERE finished_at IS NULL").rowcount)
        yield


def test_memory_alarm(rabbitmq_node: RabbitNode, rabbitmq_vhost: str, database_url: str) -> None:
    team = Team(rabbitmq_vhost)
    with beat(database_url, rabbitmq_vhost):
        team.wait_for(3)
        with ExitStack() as outage:
            with nothing_being_sent(database_url):
                outage.enter_context(rabbitmq_node.memory_alarm())
            time.sleep(OUTAGE)
        team.wait_for(int(OUTAGE) + 5)
        team.wait_for_retries()
    assert team.report("memory alarm") == []


@pytest.mark.gate
@pytest.mark.long
def test_restart_of_the_broker(tmp_path: Path, database_url: str) -> None:
    with RabbitNode(tmp_path / "rabbitmq") as node:
        team = Team(node.url)
        with beat(database_url, node.url):
            team.wait_for(3)
            with nothing_being_sent(database_url):
                node.process.terminate()
            node.start()
            team.wait_for(20)
            team.wait_for_retries()
        assert team.report("restart of RabbitMQ") == []


@pytest.mark.long
def test_redis_that_is_silent(database_url: str) -> None:
    with EmbeddedBroker() as broker:
        team = Team(broker.url)
        with beat(database_url, broker.url):
            team.wait_for(3)
            with nothing_being_sent(database_url):
                os.kill(broker.pid, signal.SIGSTOP)
            time.sleep(OUTAGE)
            os.kill(broker.pid, signal.SIGCONT)
            team.wait_for(int(OUTAGE) + 5)
            team.wait_for_retries()
        assert team.report("silent Redis") == []


def test_result_backend_that_is_away(rabbitmq_vhost: str, database_url: str) -> None:
    with EmbeddedBroker() as broker:
        backend = broker.url
    team = Team(rabbitmq_vhost)
    with beat(database_url, rabbitmq_vhost, TEAM_BACKEND=backend):
        team.wait_for(10)
    assert team.report("result backend away") == []


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[Callable[..., tuple[int, Process]]]:
    """Starts Debian's redis-server on a port of its own: `redis("line of the configuration", …, sentinel=…)`."""
    with ExitStack() as stack:

        def start(*lines: str, sentinel: bool = False) -> tuple[int, Process]:
            port = reserve_port()
            config = tmp_path / f"{port}.conf"
            common = [f"port {port}", "bind 127.0.0.1", f"dir {tmp_path}"]
            config.write_text("\n".join([*common, *lines]) + "\n")
            command = [REDIS.program(), str(config), *(["--sentinel"] if sentinel else [])]
            process = stack.enter_context(Process(command, name=f"redis {port}"))
            process.wait_for_line("Sentinel ID" if sentinel else "Ready to accept connections")
            return port, process

        yield start


def test_failover_of_sentinel(redis: Callable[..., tuple[int, Process]], database_url: str) -> None:
    master, process = redis()
    _, replica = redis(f"replicaof 127.0.0.1 {master}", "replica-priority 1")
    # Redis delays the first synchronization by 5 s, and loses what a replica has not received.
    replica.wait_for_line("sync: Finished with success")
    watched = [f"sentinel monitor team 127.0.0.1 {master} 1", "sentinel down-after-milliseconds team 2000"]
    sentinel, watcher = redis(*watched, "sentinel failover-timeout team 10000", sentinel=True)
    watcher.wait_for_line(r"\+slave")
    url, options = f"sentinel://127.0.0.1:{sentinel}", {"master_name": "team"}
    team = Team(url, options)
    with beat(database_url, url, options):
        team.wait_for(3)
        with nothing_being_sent(database_url):
            subprocess.run(
                [REDIS.program("redis-cli"), "-p", str(master), "wait", "1", "1000"],
                check=True,
                capture_output=True,
            )
            process.kill()
        watcher.wait_for_line(r"\+switch-master")
        team.wait_for(20)
        team.wait_for_retries()
    assert team.report("failover of Sentinel") == []


@pytest.mark.long
def test_long_outage_is_followed_by_one_of_the_missed_times(database_url: str) -> None:
    """Longer than the minute of `catchUp` in the jobs of entries."""
    with EmbeddedBroker() as broker:
        team = Team(broker.url)
        with beat(database_url, broker.url):
            team.wait_for(3)
            with nothing_being_sent(database_url):
                os.kill(broker.pid, signal.SIGSTOP)
            time.sleep(75)
            back = int(time.time())
            os.kill(broker.pid, signal.SIGCONT)
            team.wait_for(20)
    before = max(second for second in team.received if second < back - 70)
    caught_up = [second for second in team.received if before < second < back - 1]
    print(f"outage of 75 s: {len(caught_up)} of the missed times received")
    assert len(caught_up) <= 2, "the newest, and the one that was being sent when the outage began"
    assert set(team.received.values()) == {1}
