"""Everything through PgBouncer: the statements, the API, a node and a worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from starlette.testclient import TestClient

from tests.support.builder import Bench
from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE
from tests.support.pgbouncer import PgBouncer
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres
from tests.support.receiver import Receiver
from tests.support.table import Table
from tocsin.config.settings import Settings
from tocsin.store.attempts import leases, results
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.moves.move import MoveError, Plan, move, open_direct
from tocsin.store.schema import migrate
from tocsin.store.shards import async_connections, engine_for, shard_connection, transactions
from tocsin.store.shards.connections import PooledError, connect, session_settings, transaction
from tocsin.store.shards.listener import Listener
from tocsin.store.triggers import firing
from tocsin_api.app import create_app

TASK = {"http": {"url": "http://127.0.0.1:1/"}}
SESSION = {"enable_seqscan": "off", "work_mem": "7MB"}


@pytest.fixture
def pooled_url(pgbouncer: PgBouncer, database_url: str) -> str:
    """The test's database, through the pooler."""
    return pgbouncer.url_of(database_url)


def shown(conn: psycopg.Connection[tuple[object, ...]], name: str) -> object:
    row = conn.execute(f"SHOW {name}".encode()).fetchone()
    assert row is not None
    return row[0]


def test_pooler_is_recognised(database_url: str, pooled_url: str) -> None:
    with connect(database_url) as direct, connect(pooled_url) as pooled:
        assert (direct.pooled, pooled.pooled) == (False, True)


def test_session_s_settings_hold_in_its_transactions_and_nowhere_else(pooled_url: str) -> None:
    """More clients than server connections: what one left behind, another would find."""
    clients = [connect(pooled_url, session=SESSION if n % 2 else {}) for n in range(12)]
    try:
        for _ in range(3):
            for n, conn in enumerate(clients):
                with session_settings(conn):
                    assert shown(conn, "enable_seqscan") == ("off" if n % 2 else "on")
                with transaction(conn):
                    assert shown(conn, "work_mem") == ("7MB" if n % 2 else "4MB")
                assert shown(conn, "enable_seqscan") == "on"
                assert shown(conn, "TimeZone") == "UTC"
    finally:
        for conn in clients:
            conn.close()


def test_times_are_utc_in_any_server_time_zone(database_url: str, pooled_url: str) -> None:
    with connect(database_url) as conn:
        name = conn.info.dbname
        conn.execute(f"ALTER DATABASE {name} SET TimeZone = 'Asia/Kolkata'".encode())
    for url in (database_url, pooled_url):
        with connect(url) as conn:
            assert conn.execute("SELECT clock_timestamp()").fetchone()[0].utcoffset() == timedelta(0)  # type: ignore[index]
        with engine_for(url).connect() as engine:
            now = engine.exec_driver_sql("SELECT clock_timestamp()").scalar_one()
            assert now.utcoffset() == timedelta(0)
        engine_for(url).dispose()


@pytest.mark.parametrize("through_pooler", [False, True])
def test_no_connection_compiles_statements(database_url: str, pooled_url: str, through_pooler: bool) -> None:
    url = pooled_url if through_pooler else database_url

    async def in_worker() -> object:
        async with await async_connections.connect(url) as conn, async_connections.session_settings(conn):
            return await (await conn.execute("SHOW jit")).fetchone()

    with connect(database_url) as conn:
        conn.execute(f"ALTER DATABASE {conn.info.dbname} SET jit = on".encode())
    with connect(url, session=SESSION) as conn, session_settings(conn):
        assert shown(conn, "jit") == "off"
    assert asyncio.run(in_worker()) == ("off",)
    (shard,) = Settings(database_url=url).shards.shards
    for partition in (None, 0):
        assert (
            transactions.run(shard, lambda conn: shown(transactions.driver(conn), "jit"), partition) == "off"
        )
    engine_for(shard.url).dispose()


def test_firing(pooled_url: str) -> None:
    with connect(pooled_url, session={"enable_seqscan": "off"}) as conn:
        bench = Bench(conn)
        now = bench.now() - timedelta(seconds=1)
        job = bench.job(now, schedule={"every": "1h", "anchor": now.isoformat()})
        limited = bench.job(now, schedule={"at": now.isoformat()}, concurrency="skip")
        seen = firing.look_ahead(conn, bench.plans, list(bench.owned), 5.0)
        assert sum(due.count for due in seen.due) == 2
        done = firing.fire(conn, bench.plans, bench.owned, limit=10)
        assert {run.job_id for run in done.runs} == {job, limited}
        assert bench.runs(job) == [(now, "queued")]
        assert bench.triggers(job) == [(now + timedelta(hours=1), "schedule")]


def test_claiming_and_finishing(database_url: str, pooled_url: str) -> None:
    async def work(lease: Lease) -> None:
        conn = await async_connections.connect(pooled_url)
        async with conn:
            assert conn.pooled
            term = timedelta(seconds=30)
            claimed = await leases.claim(conn, [lease], owner="worker", lease=term)
            assert list(claimed) == [lease.key]
            assert await leases.heartbeat(conn, [lease], lease=term) == {lease.key: False}
            limited = claimed[lease.key].blocks_others
            ended = await results.finish(
                conn, [Result(lease=lease, blocks_others=limited, ending=Ending.SUCCEEDED)]
            )
            assert [str(status) for status in ended.values()] == ["succeeded"]

    with connect(database_url) as conn:
        table = Table(conn)
        for overlap in ("allow", "queue"):
            key = table.run(table.job(concurrency=overlap))
            lease = Lease(key=key, attempt=1, token=key.job_id)
            asyncio.run(work(lease))
            assert table.read(key) == "succeeded"


@pytest.mark.slow
def test_api_s_operations(pooled_url: str) -> None:
    with TestClient(create_app(Settings(database_url=pooled_url))) as http:
        made = http.post(
            "/jobs", json={"name": "a", "task": TASK, "schedule": "@daily"}, headers={"idempotency-key": "k"}
        )
        assert made.status_code == 201, made.text
        again = http.post(
            "/jobs", json={"name": "a", "task": TASK, "schedule": "@daily"}, headers={"idempotency-key": "k"}
        )
        assert again.content == made.content
        assert http.patch("/jobs/name:a", json={"owner": "x"}).json()["version"] == 2
        assert http.post("/jobs/name:a/pause", json={}).json()["paused"]
        assert http.post("/jobs/name:a/resume", json={}).json()["nextRunAt"]
        run = http.post("/jobs/name:a/runs").json()["runId"]
        assert http.post(f"/runs/{run}/cancel", json={}).json()["status"] == "cancelled"
        assert [r["runId"] for r in http.get("/jobs/name:a/runs").json()["items"]] == [run]
        assert len(http.get("/jobs").json()["items"]) == 1
        assert http.get("/readyz").json()["status"] == "ok"
        assert http.delete("/jobs/name:a").status_code == 204
    engine_for(pooled_url).dispose()


def test_upgrade_asks_for_the_direct_address(pooled_url: str) -> None:
    with pytest.raises(PooledError, match="TOCSIN_DIRECT_URL"):
        migrate.upgrade(pooled_url)


def test_pooler_in_transaction_mode_is_refused_as_the_direct_address(pooled_url: str) -> None:
    with pytest.raises(PooledError, match="transaction mode"):
        migrate.upgrade(pooled_url, declared_direct=True)
    (shard,) = Settings(database_url=pooled_url, direct_url=pooled_url).shards.shards
    with pytest.raises(MoveError, match="pooler"):
        open_direct(shard)


def test_no_listen_is_left_in_a_pooler_that_is_declared_direct(pooled_url: str) -> None:
    (shard,) = Settings(database_url=pooled_url, direct_url=pooled_url).shards.shards

    async def listen() -> None:
        async with asyncio.timeout(PATIENCE):
            await Listener(shard, {"channel": print}).run()

    asyncio.run(listen())
    with connect(pooled_url) as conn:
        assert conn.execute("SELECT pg_listening_channels()").fetchall() == []


@pytest.fixture
def pooled_platform(pooled_url: str, database_url: str, rabbitmq_vhost: str) -> Iterator[Platform]:
    """Provide a platform whose processes connect only through the pooler."""
    with Platform(pooled_url, rabbitmq_vhost, watched=database_url) as platform:
        yield platform


@pytest.mark.slow
def test_node_and_a_worker_without_a_direct_address(pooled_platform: Platform, receiver: Receiver) -> None:
    platform = pooled_platform
    node, worker = platform.node(), platform.worker()
    job = platform.create("every-second", f"{receiver.url}/ok", schedule={"every": "1s"})
    flaky = platform.create(
        "flaky", f"{receiver.url}/status/503?times=1", retryPolicy={"maxAttempts": 2, "initial": "100ms"}
    )
    run = platform.wait_for_end(platform.trigger(flaky))
    assert (run["status"], run["attempt"]) == ("succeeded", 2)
    receiver.wait_for(lambda request: request.path.startswith("/ok"), count=4)
    platform.unschedule(job)
    platform.wait(lambda: not [r for r in platform.runs(job) if r["status"] != "succeeded"])
    seconds = {r["nominalTime"][17:19] for r in platform.runs(job)}
    assert len(seconds) == len(platform.runs(job)) >= 4, "one run a second"
    for process in (node, worker):
        process.wait_for_line("TOCSIN_DIRECT_URL")
        assert process.text().count("TOCSIN_DIRECT_URL") == 1, "told once"
    held = platform.trigger(platform.create("held", f"{receiver.url}/hold"))
    receiver.wait_for(lambda request: request.key == held, count=1)
    assert platform.client.post(f"/runs/{held}/cancel", json={}).status_code == 202
    assert platform.wait_for_end(held)["status"] == "cancelled"


@pytest.mark.slow
def test_with_a_direct_address_hints_arrive(
    pooled_url: str, database_url: str, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    slow = {"TOCSIN_POLL_INTERVAL": "10"}
    with Platform(
        pooled_url, rabbitmq_vhost, watched=database_url, TOCSIN_DIRECT_URL=database_url, **slow
    ) as platform:
        platform.node()
        platform.worker()
        job = platform.create("by-hand", f"{receiver.url}/ok")
        for _ in range(3):  # the first may meet a poll; after a run the next poll is ten seconds away
            run = platform.wait_for_end(platform.trigger(job))
        assert run["latenessSec"] < 5


@pytest.mark.long
def test_installation_that_only_has_a_pooler_in_session_mode(
    postgres_server: StockPostgres,
    new_database: Callable[..., str],
    rabbitmq_vhost: str,
    receiver: Receiver,
    tmp_path: Path,
) -> None:
    first, spare = new_database(migrated=False), new_database(migrated=False)
    with PgBouncer(tmp_path / "pooler", postgres_server.url, mode="session") as pooler:
        urls = f"0-1023={pooler.url_of(first)},spare={pooler.url_of(spare)}"
        env = {"TOCSIN_DATABASE_URL": urls, "TOCSIN_DIRECT_URL": urls}
        code, _, error = tocsin("db", "upgrade", **env)
        assert code == 0, error
        source, target = (shards := Settings(database_url=urls, direct_url=urls).shards).shards
        assert move(shards, Plan(source=source, target=target, first=0, last=0, settle=0), say=print).rows
        with Platform(urls, rabbitmq_vhost, watched=first, TOCSIN_DIRECT_URL=urls) as platform:
            processes = [platform.node(), platform.worker()]
            listeners = (
                "SELECT count(*) FROM pg_stat_activity WHERE query ^@ 'LISTEN tocsin' AND datname = %s"
            )
            name = platform.database.info.dbname
            platform.wait(lambda: platform.database.execute(listeners, [name]).fetchone() == (2,))
            run = platform.trigger(platform.create("manual", f"{receiver.url}/ok"))
            assert platform.wait_for_end(run)["status"] == "succeeded"
            assert [process for process in processes if "TOCSIN_DIRECT_URL" in process.text()] == []


def test_worker_logs_that_it_waits_for_a_full_pool(
    pooled_url: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def wait_for_the_pool(holders: ExitStack) -> None:
        loop = asyncio.get_running_loop()
        connection = shard_connection.ShardConnection(pooled_url, "0-1023")
        monkeypatch.setattr(caplog.handler, "flush", lambda: loop.call_soon(holders.close))
        await connection.run(lambda conn: conn.execute("SELECT 1"), extra_seconds=60)
        await connection.close()

    monkeypatch.setattr(shard_connection, "STATEMENT_SECONDS", 0.1)
    with ExitStack() as holders:
        for _ in range(4):  # the size of the pool
            holders.enter_context(connect(pooled_url, autocommit=False)).execute("SELECT 1")
        asyncio.run(wait_for_the_pool(holders))
    assert "connection_delayed shard=0-1023" in caplog.text
