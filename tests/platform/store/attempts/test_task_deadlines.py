"""The deadline of a workflow's task follows its own options, not those of the workflow's job."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from uuid import uuid4

import pytest

from tests.platform.store.calls import as_api
from tests.support.table import Table
from tocsin.store.attempts import callbacks, leases
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import async_connections

DEADLINE = "extract(epoch FROM deadline_at - started_at)"


def claim(table: Table, database_url: str, task: dict) -> Lease:
    lease = Lease(key=table.run(table.job("http://target.example/")), attempt=1, token=uuid4())
    own = {"task": task, "timeoutSec": 1000, "retryPolicy": {"totalSec": 5000}}
    table.conn.execute("UPDATE runs SET own = %s, task_kind = %s", (json.dumps(own), *task))

    async def main() -> None:
        async with await async_connections.connect(database_url) as conn:
            await leases.claim(conn, [lease], owner="w", lease=timedelta(hours=1))

    asyncio.run(main())
    return lease


@pytest.mark.parametrize(
    ("task", "grace"),
    [({"docker": {}}, 10), ({"command": {"stopGraceSec": 120}}, 120), ({"kubernetes": {}}, 660)],
)
def test_deadline_includes_the_time_to_stop(table: Table, database_url: str, task: dict, grace: int) -> None:
    assert table.read(claim(table, database_url, task).key, DEADLINE) == 1000 + grace


def test_progress_extends_the_deadline(table: Table, database_url: str) -> None:
    lease = claim(table, database_url, {"http": {}})
    as_api(database_url, callbacks.report, lease.key, lease.token, callbacks.Progress(extend=True))
    assert 1000 < table.read(lease.key, DEADLINE) < 5000
