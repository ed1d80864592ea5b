"""Calls of store functions on the connections of a worker or the API, alone or concurrently with a transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from uuid import uuid4

import psycopg
from sqlalchemy import NullPool, create_engine

from tests.support.databases import libpq, scalar
from tests.support.patience import eventually
from tests.support.table import Table
from tocsin.store.attempts import leases
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import async_connections

_IS_BLOCKING = (
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))"
)


def as_worker[T](url: str, function: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
    """Call the function with a worker's connection."""

    async def main() -> T:
        async with await async_connections.connect(url, settings={"lock_timeout": "0"}) as conn:
            return await function(conn, *args, **kwargs)

    return asyncio.run(main())


def as_api[T](url: str, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Call the function in a transaction like those of the API."""
    engine = create_engine(libpq(url).replace("postgresql:", "postgresql+psycopg:", 1), poolclass=NullPool)
    with engine.begin() as conn:
        return function(conn, *args, **kwargs)


def claim_workflow(url: str, table: Table) -> Lease:
    """Create the run of a workflow, and claim it."""
    lease = Lease(key=table.run(table.job()), attempt=1, token=uuid4(), is_workflow=True)
    table.conn.execute("UPDATE runs SET task_kind = 'workflow' WHERE job_id = %s", (lease.key.job_id,))
    assert as_worker(url, leases.claim, [lease], owner="w", lease=timedelta(hours=1))
    return lease


@contextmanager
def blocking[T](
    conn: psycopg.Connection[Any], change: str | Callable[[], Any], work: Callable[[], T]
) -> Iterator[Future[T]]:
    """Make the change and start `work`, which must wait for its locks; commit at the end of the block."""
    with ThreadPoolExecutor(1) as pool, conn.transaction():
        if isinstance(change, str):
            conn.execute(change.encode())
        else:
            change()
        future = pool.submit(work)
        eventually(lambda: future.done() or scalar(conn, _IS_BLOCKING))
        assert not future.done(), f"returned {future.result()!r} without waiting for the lock"
        yield future


def after_commit[T](
    conn: psycopg.Connection[Any], change: str | Callable[[], Any], work: Callable[[], T]
) -> T:
    """Return the result of `work`, which starts before the change is committed and must wait for it."""
    with blocking(conn, change, work) as future:
        pass
    return future.result()
