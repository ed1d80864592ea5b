"""Catch-up at the claim, for runs that were queued while their pool had no worker."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest

from tests.support.patience import eventually
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.run_states import set_status
from tests.support.table import Table, publisher
from tocsin.ids import RunKey
from tocsin.store.attempts import leases
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import async_connections

OUTAGE = (1500, 900, 300, 60)  # ages of the runs in seconds; the default window is 600


def queued(table: Table, ages: Sequence[int] = OUTAGE, **document: Any) -> list[RunKey]:
    """Create a job with runs that were fired on time, these numbers of seconds ago."""
    job = table.job(**{"schedule": "every 1m", **document})
    keys = [table.run(job, back=age) for age in ages]
    table.conn.execute("UPDATE runs SET created_at = scheduled_at")
    return keys


def missed(database_url: str, keys: Sequence[RunKey], available: float = 5, attempt: int = 1) -> list[bool]:
    async def claim() -> list[bool]:
        requested = [Lease(key=key, attempt=attempt, token=uuid4()) for key in keys]
        async with await async_connections.connect(database_url) as conn:
            runs = await leases.claim(
                conn, requested, owner="w", lease=timedelta(hours=1), available=available
            )
        return [runs[key].is_missed for key in keys]

    return asyncio.run(claim())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({}, [True, True, True, False]),
        ({"catchUp": "none"}, [True] * 4),
        ({"catchUp": "all"}, [False] * 4),
        ({"catchUp": {"mode": "none", "window": "1h"}}, [False] * 4),
        ({"catchUp": "none", "concurrency": "queue"}, [False] * 4),
    ],
)
def test_mode_decides_about_the_whole_outage(
    database_url: str, table: Table, document: dict[str, Any], expected: list[bool]
) -> None:
    assert missed(database_url, queued(table, **document)) == expected


def test_order_of_the_claims_does_not_matter(database_url: str, table: Table) -> None:
    keys = queued(table)
    assert [missed(database_url, [key]) for key in reversed(keys)] == [[False], [True], [True], [True]]


def test_busy_worker_skips_nothing(database_url: str, table: Table) -> None:
    assert missed(database_url, queued(table, catchUp="none"), available=1000) == [False] * 4


def test_short_outage_after_punctual_runs_skips_nothing(database_url: str, table: Table) -> None:
    keys = queued(table, catchUp="none")
    table.conn.execute(
        f"{set_status('succeeded')}, started_at = created_at WHERE scheduled_at < %s",
        (keys[2].scheduled_at,),
    )
    assert missed(database_url, keys[2:]) == [False, False]


def test_latest_keeps_a_run_whose_successors_were_skipped(database_url: str, table: Table) -> None:
    first, *_ = queued(table, concurrency="skip")
    table.conn.execute(f"{set_status('skipped')} WHERE scheduled_at > %s", (first.scheduled_at,))
    assert missed(database_url, [first]) == [False]


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        "runs SET origin = 'manual'", "runs SET origin = 'backfill'", "runs SET attempt = 2",
        "runs SET upstreams = '[]'", "jobs SET gate = 'partner'", """jobs SET extras = '{"after": {}}'""",
        """runs SET account = '[{"wait": "team_limit", "until": "2026-01-01T00:00:00Z"}]'""",
        "runs SET created_at = now() - interval '1 minute'",  # a node has caught up on them
    ],
)  # fmt: skip
def test_runs_that_wait_by_design_are_kept(database_url: str, table: Table, change: str) -> None:
    keys = queued(table, catchUp="none")
    table.conn.execute(f"UPDATE {change}")
    assert missed(database_url, keys, attempt=2 if "attempt" in change else 1) == [False] * 4


@pytest.mark.slow
def test_worker_skips_missed_runs_and_tells_the_latest_its_period(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Callable[..., Process]
) -> None:
    http = {"json": {"from": "{{ previousTime }}"}}
    old, latest = queued(table, (900, 60), url=f"{receiver.url}/ok", http=http)
    start_worker(redis_url)
    publish = publisher(redis_url)
    publish(old)
    publish(latest)
    assert table.wait(receiver, latest, "succeeded", "failed") == "succeeded"
    assert table.wait(receiver, old, "succeeded", "skipped") == "skipped"
    assert table.read(old, "reason, error, started_at") == (
        "replaced", "its pool had no worker for longer than catchUp.window", None,
    )  # fmt: skip
    (request,) = receiver.requests()
    assert json.loads(request.body) == {"from": f"{latest.scheduled_at:%Y-%m-%dT%H:%M}:00Z"}


def wait_for_workers(table: Table, count: int) -> None:
    eventually(lambda: table.conn.execute("SELECT count(*) FROM workers").fetchall() == [(count,)])


@pytest.mark.slow
def test_worker_that_joins_a_busy_pool_skips_nothing(
    redis_url: str, table: Table, receiver: Receiver, start_worker: Callable[..., Process]
) -> None:
    (key,) = queued(table, (900,), url=f"{receiver.url}/ok", catchUp="none")
    first = start_worker(redis_url)
    wait_for_workers(table, 1)
    table.conn.execute(
        "INSERT INTO workers (worker_id, tiers, queues, slots, started_at, expires_at) SELECT 'busy', tiers, queues,"
        " slots, now() - interval '1 hour', now() + interval '1 hour' FROM workers"
    )
    assert first.terminate() == 0
    start_worker(redis_url)
    wait_for_workers(table, 2)
    publisher(redis_url)(key)
    assert table.wait(receiver, key, "succeeded", "skipped") == "succeeded"
