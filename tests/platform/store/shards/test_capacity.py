"""A server with few connections: refusals are waited out, and loops share what there is."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.databases import limited_role
from tests.support.patience import PATIENCE
from tocsin.config.settings import Settings
from tocsin.store.shards import capacity, connect, engine_for, transactions
from tocsin.store.shards.kept_connections import KeptConnections
from tocsin.store.shards.shard_connection import ShardConnection


@pytest.fixture
def url(database_url: str) -> Iterator[str]:
    with limited_role(database_url, "few", 10) as url:
        yield url
        engine_for(url).dispose()


def shard_of(url: str):
    return Settings(database_url=url).shards.shards[0]


def with_dedicated_connection(url: str) -> None:
    connect(url).close()


def with_transaction(url: str) -> None:
    transactions.run(shard_of(url), transactions.database_now)


def with_service_of_a_node(url: str) -> None:
    connections = KeptConnections({})
    connections.to(shard_of(url))
    connections.close()


def with_loop_of_a_worker(url: str) -> None:
    async def ask() -> None:
        connection = ShardConnection(url, "only")
        await connection.run(lambda conn: conn.execute("SELECT 1"), PATIENCE)
        await connection.close()

    asyncio.run(ask())


@pytest.mark.slow
@pytest.mark.parametrize(
    "use", [with_dedicated_connection, with_transaction, with_service_of_a_node, with_loop_of_a_worker]
)
def test_refused_connection_is_waited_out(url: str, use, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals, note_refusal = [], capacity.note_refusal
    with ExitStack() as others:
        for _ in range(10):
            others.enter_context(connect(url))

        def free_after_refusal(url: str, error: BaseException) -> bool:
            refusals.append(str(error))
            others.close()
            return note_refusal(url, error)

        monkeypatch.setattr(capacity, "note_refusal", free_after_refusal)
        use(url)
    assert "too many connections" in refusals[0]


def test_loops_share_few_connections_and_keep_their_settings(url: str, monkeypatch) -> None:
    monkeypatch.setattr(capacity, "OVERFLOW_SECONDS", PATIENCE)
    connect(url).close()  # counts the free connections

    async def read(conn):
        return await (await conn.execute("SELECT pg_backend_pid(), current_setting('work_mem')")).fetchone()

    async def ask() -> list:
        loops = [ShardConnection(url, "only", settings={"work_mem": f"{size}MB"}) for size in range(1, 13)]
        rows = await asyncio.gather(*(loop.run(read, PATIENCE) for loop in loops))
        for loop in loops:
            await loop.close()
        return rows

    backends, sizes = zip(*asyncio.run(ask()), strict=True)
    assert len(set(backends)) <= capacity.POOL_SIZES["worker"]
    assert list(sizes) == [f"{size}MB" for size in range(1, 13)]
