"""A wait for a silent database ends; a wait for one that works on the statement does not."""

from __future__ import annotations

import asyncio
import queue
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.support.patience import PATIENCE
from tests.support.relay import Relay
from tocsin.store.shards import async_connections, connect, watchdog


@pytest.fixture(autouse=True)
def probes(monkeypatch: pytest.MonkeyPatch) -> queue.Queue:
    """Suspect each wait immediately, and provide the results of the probes."""
    results, probe = queue.Queue(), watchdog._probe
    monkeypatch.setattr(watchdog, "CHECK_SECONDS", 0.05)
    monkeypatch.setattr(watchdog, "SUSPECT_SECONDS", 0.05)
    monkeypatch.setattr(watchdog, "PROBE_SECONDS", PATIENCE)
    monkeypatch.setattr(watchdog, "_probe", lambda address: results.put(result := probe(address)) or result)
    return results


@pytest.fixture
def relay(postgres_server):
    with Relay(postgres_server.port) as relay:
        yield relay


@pytest.fixture
def relayed_url(database_url: str, postgres_server, relay: Relay) -> str:
    return database_url.replace(f":{postgres_server.port}/", f":{relay.port}/")


def test_wait_ends_when_the_address_leads_to_a_working_server_again(relay: Relay, relayed_url: str) -> None:
    async def ask() -> None:
        async with await async_connections.connect(relayed_url) as conn:
            relay.thaw()
            await conn.execute("SELECT 1")

    with connect(relayed_url) as conn:
        with pytest.raises(psycopg.OperationalError, match="has not responded"):
            asyncio.run(ask())
        with pytest.raises(psycopg.OperationalError, match="has not responded"):
            conn.execute("SELECT 1")


@pytest.mark.slow
def test_wait_ends_while_new_connections_are_silent_too(relay: Relay, relayed_url: str, monkeypatch) -> None:
    with connect(relayed_url) as conn:
        monkeypatch.setattr(watchdog, "PROBE_SECONDS", 2)
        relay.freeze()
        with pytest.raises(psycopg.OperationalError, match="has not responded"):
            conn.execute("SELECT 1")


def test_long_statement_is_not_cut_off(database_url: str, probes: queue.Queue) -> None:
    with connect(database_url) as holder, connect(database_url) as conn, ThreadPoolExecutor(1) as pool:
        holder.execute("SELECT pg_advisory_lock(1)")
        statement, confirmations = pool.submit(conn.execute, "SELECT 1 FROM pg_advisory_lock(1)"), 0
        while confirmations < 4 and not statement.done():
            confirmations += conn.info.backend_pid in probes.get(timeout=PATIENCE)
        holder.execute("SELECT pg_advisory_unlock(1)")
        assert statement.result(PATIENCE).fetchone() == (1,)


@pytest.mark.slow
def test_response_that_arrives_slowly_is_not_cut_off(relay: Relay, relayed_url: str, monkeypatch) -> None:
    statement = "SELECT repeat('x', 1000000) FROM generate_series(1, 8)"  # takes over 6 s to arrive

    def read() -> int:
        with connect(relayed_url) as conn:
            return len(conn.execute(statement).fetchall())

    async def read_both() -> list[int]:
        async with await async_connections.connect(relayed_url) as conn:
            count, cursor = await asyncio.gather(asyncio.to_thread(read), conn.execute(statement))
            return [count, len(await cursor.fetchall())]

    monkeypatch.setattr(watchdog, "SUSPECT_SECONDS", 3)
    relay.delay = 0.05
    assert asyncio.run(read_both()) == [8, 8]
