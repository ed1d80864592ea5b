"""A worker's prepared runs have a bounded size, and are reserved for as long as it needs to start them."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.attempts.reservations import Scope
from tocsin.store.triggers import lead
from tocsin.store.triggers.plans import PlanCache
from tocsin_tasks.execution import preparer
from tocsin_tasks.execution.admission import Admission
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.preparer import Capacity, Preparer
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.messages.strategy import Delivery

RESERVED = "SELECT count(*) FROM triggers WHERE fire_at > scheduled_at"


class NoRunners:
    async def prepare(self, claimed, secret, preparation) -> None:
        return None


def test_reservations_follow_the_order_of_starts_and_small_queues_go_first() -> None:
    capacity = Capacity()
    delays = [capacity.next_delay(60.0, "default") for _ in range(4000)]
    assert (delays[0], delays[-1]) == pytest.approx((1.0005, 3.0))
    assert capacity.next_delay(60.0, "critical") == pytest.approx(1.002)
    assert capacity.next_delay(120.0, "default") == pytest.approx(1.0005)


def test_full_worker_ignores_announcements_and_a_cordoned_one_gives_its_runs_back(api, monkeypatch) -> None:
    monkeypatch.setattr(preparer, "MAX_BYTES", 3 * preparer.RUN_BYTES)
    monkeypatch.setattr(preparer, "_BATCH", 1)
    at = api.rows("SELECT date_trunc('second', clock_timestamp())")[0][0] + timedelta(hours=1)
    for number in range(6):
        api.job(f"job-{number}", schedule={"at": at.isoformat()})
    runs = lead.announce(api.db, PlanCache(), [*range(PARTITIONS)], at, announced=set())
    shards = Settings(database_url=api.url).shards

    async def until(condition) -> None:
        while not condition():
            await store.database_time()

    async def work() -> None:
        loop = asyncio.create_task(worker.prepare_forever())
        for run in runs:
            message = Notification("default")
            worker.add(Delivery(message=message, key=run.key, attempt=1, announced=[run.key]))
        await until(lambda: capacity.free_bytes <= 0)
        await store.database_time()  # behind any further reservation
        assert api.rows(RESERVED) == [(3,)]
        worker.cordon(True)
        await until(lambda: api.rows(RESERVED) == [(0,)])
        assert capacity.free_bytes == preparer.MAX_BYTES
        loop.cancel()
        await store.close()

    capacity, store = Capacity(), RunStore(shards.shards[0], shards)
    worker = Preparer(
        capacity,
        NoRunners(),
        store,
        Admission(500),
        scope=Scope(queues=[("default", "default")]),
        on_due=lambda: None,
    )
    asyncio.run(work())
