"""A worker that is notified of a new workflow claims it before a node has sent it."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any
from uuid import uuid4

import psycopg
import pytest

from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.support.workflows import Shop
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.model.job import JobDocument
from tocsin.store.attempts import leases
from tocsin.store.attempts.records import Claimed, Lease
from tocsin.store.cluster import maintenance_mode
from tocsin.store.shards import async_connections, connect, transactions
from tocsin.store.shards.wakeups import START_CHANNEL
from tocsin.store.workflows import starting

DAY = timedelta(days=1)


def start(settings: Settings, name: str, **document: Any) -> RunKey:
    task = {"workflow": {"name": "workflows.shop.count", "args": [1]}}
    doc = JobDocument.model_validate({"name": name, "task": task, **document})
    key, _ = transactions.at(
        settings.shards, 0, lambda conn, _: starting.start(conn, doc, "default", starting.IdPolicy())
    )
    return key


def claim(database_url: str, key: RunKey, workers: int = 1) -> list[Claimed]:
    """Claim concurrently as this many workers."""

    async def one() -> dict[RunKey, Claimed]:
        async with await async_connections.connect(database_url) as conn:
            lease = Lease(key=key, attempt=1, token=uuid4())
            return await leases.claim(conn, [lease], owner="w", lease=DAY, notified=[key])

    async def all_of_them() -> list[dict[RunKey, Claimed]]:
        return await asyncio.gather(*(one() for _ in range(workers)))

    return [claimed[key] for claimed in asyncio.run(all_of_them()) if claimed]


@pytest.mark.slow
def test_workflow_runs_without_a_node(database_url: str, rabbitmq_vhost: str, receiver: Receiver) -> None:
    with Platform(database_url, rabbitmq_vhost) as platform:
        Shop(platform, receiver).worker()
        listens = "SELECT count(*) FROM pg_stat_activity WHERE query ~ %s AND datname = current_database()"
        platform.wait(lambda: platform.database.execute(listens, (f"LISTEN {START_CHANNEL}",)).fetchone()[0])
        body = {"workflow": "workflows.shop.count", "args": [3]}
        run = platform.client.post("/workflows", json=body).json()
        assert platform.wait_for_end(run["runId"])["status"] == "succeeded"


def test_exactly_one_worker_claims_the_workflow(database_url: str) -> None:
    settings = Settings(database_url=database_url)
    key = start(settings, "order-7")
    assert len(claim(database_url, key, workers=4)) == 1
    with connect(database_url) as conn:
        assert conn.execute("SELECT count(*) FROM triggers").fetchone() == (0,), (
            "a node would send it as well"
        )


def test_maintenance_holds_it_back(database_url: str) -> None:
    settings = Settings(database_url=database_url)
    maintenance_mode.begin(settings.shards, "new disks")
    key = start(settings, "order-7")
    assert claim(database_url, key) == []
    maintenance_mode.end(settings.shards)
    assert len(claim(database_url, key)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("concurrency", "notified"), [({}, True), ({"overlap": "queue"}, False), ({"perMinute": 5}, False)]
)
def test_limited_workflow_needs_a_node(
    database_url: str, concurrency: dict[str, Any], notified: bool
) -> None:
    with psycopg.connect(database_url.replace("+psycopg", ""), autocommit=True) as conn:
        conn.execute(f"LISTEN {START_CHANNEL}")
        start(Settings(database_url=database_url), "order-7", concurrency=concurrency)
        payloads: list[str] = []
        conn.add_notify_handler(lambda notice: payloads.append(notice.payload))
        conn.execute("SELECT 1")  # the server sends notifications before its answer
        assert bool(payloads) is notified
