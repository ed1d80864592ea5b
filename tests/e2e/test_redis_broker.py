"""Redis as tocsin's broker: a user with few rights, and a restart."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from redis import Redis

from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import REDIS
from tocsin.store.shards import connect

pytestmark = pytest.mark.slow


@contextmanager
def redis_without_eval(port: int) -> Iterator[Process]:
    user = ["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-eval"]
    command = [REDIS.program(), "--bind", "127.0.0.1", "--port", str(port), "--save", "", *user]
    with Process(command, name="redis") as server:
        server.wait_for_line("Ready to accept connections")
        yield server


def test_worker_that_holds_a_message_survives_a_restart(database_url, receiver):
    port = reserve_port()
    url = f"redis://127.0.0.1:{port}/0"
    with redis_without_eval(port) as server, Platform(database_url, url) as platform:
        node, job = platform.node(), platform.create("a", f"{receiver.url}/ok")
        held = platform.trigger(job)
        platform.wait(lambda: platform.run(held)["status"] == "queued")
        with connect(database_url) as conn, conn.transaction(), Redis.from_url(url) as client:
            conn.execute("LOCK TABLE runs IN EXCLUSIVE MODE")  # delays the claim
            worker = platform.worker()
            eventually(lambda: client.hlen("tocsin:unacked"))
            server.kill()
            worker.wait_for_line("broker_unreachable|Unrecoverable")
        assert "Unrecoverable" not in worker.text()
        with redis_without_eval(port):
            runs = (held, platform.trigger(job))
            assert [platform.wait_for_end(run)["status"] for run in runs] == ["succeeded"] * 2
        assert "permission" not in worker.text() + node.text()
