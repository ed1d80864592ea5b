"""Statements get the settings that they rely on, whatever the server's defaults are, also through PgBouncer."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.support.patience import eventually
from tocsin.config.settings import Settings
from tocsin.config.shard_map import libpq_url, with_schema
from tocsin.store.shards import async_connections, connect, transactions
from tocsin.store.shards.session import parse_url

UNUSUAL = {
    "default_transaction_isolation": "serializable",
    "DateStyle": "German",
    "IntervalStyle": "sql_standard",
    "TimeZone": "Asia/Kolkata",
    "array_nulls": "off",
    "extra_float_digits": "-10",
    "lock_timeout": "1ms",
    "statement_timeout": "9s",
}
READ = """
SELECT current_setting('transaction_isolation'), '2026-01-02 03:04'::timestamptz, '1 day -2 s'::interval,
       '{NULL}'::text[], current_setting('lock_timeout')::interval >= '5 s',
       current_setting('statement_timeout')::interval >= '10 s', 1234567.5::float8
"""
EXPECTED = (
    "read committed",
    datetime(2026, 1, 2, 3, 4, tzinfo=UTC),
    timedelta(1, -2),
    [None],
    True,
    True,
    1234567.5,
)


@pytest.mark.parametrize(
    "url",
    [
        "postgres://t:a%2Fb%40c@db/tocsin?sslmode=require",
        "postgresql+psycopg://t:p@a,b/tocsin?target_session_attrs=read-write",
        "postgresql://t:p@a:5432,b/tocsin",
        "postgresql://t:p@/tocsin?host=a,b&port=5432,5433",
        "postgresql://t:p@%2Frun%2Fpostgresql/tocsin",
        "postgresql://t:p@[::1]:5432/tocsin",
        "postgresql://db/tocsin?options=-c%20work_mem%3D8MB",
    ],
)
@pytest.mark.parametrize("schema", ["", "own"])
def test_address_keeps_its_parameters_and_leaves_the_schema_to_the_session(url: str, schema: str) -> None:
    conninfo, parsed_schema = parse_url(with_schema(url, schema), "tocsin")
    parameters = conninfo_to_dict(conninfo)
    assert parameters.items() >= conninfo_to_dict(libpq_url(url)).items()
    assert ("search_path" in conninfo, parsed_schema) == (False, schema or None)


@pytest.mark.slow
@pytest.mark.parametrize("is_pooled", [False, True])
def test_defaults_of_the_database_change_no_result(database_url: str, is_pooled: bool, request) -> None:
    with connect(database_url) as conn:
        for name, value in UNUSUAL.items():
            conn.execute(f"ALTER DATABASE {conn.info.dbname} SET {name} = '{value}'")
    url = request.getfixturevalue("pgbouncer").url_of(database_url) if is_pooled else database_url

    async def read_asynchronously() -> list:
        async with await async_connections.connect(url) as conn:
            rows = [await (await conn.execute(READ)).fetchone()]
            rows.append(await (await async_connections.execute_long(conn, READ, {})).fetchone())
            async with async_connections.transaction(conn):
                return [*rows, await (await conn.execute(READ)).fetchone()]

    rows = asyncio.run(read_asynchronously())
    with connect(url) as conn:
        rows.append(conn.execute(READ).fetchone())
        with conn.transaction():
            rows.append(conn.execute(READ).fetchone())
    (shard,) = Settings(database_url=url).shards.shards
    rows.append(tuple(transactions.run(shard, lambda conn: conn.exec_driver_sql(READ).one())))
    assert rows == [EXPECTED] * 6
    with psycopg.connect(libpq_url(url)) as application:
        assert application.execute("SHOW transaction_isolation").fetchone() == ("serializable",)


def test_reload_of_the_configuration_does_not_change_an_open_session(database_url: str) -> None:
    show = "SHOW default_transaction_isolation"
    with connect(database_url) as conn, psycopg.connect(libpq_url(database_url), autocommit=True) as admin:
        try:
            admin.execute("ALTER SYSTEM SET default_transaction_isolation = 'serializable'")
            admin.execute("SELECT pg_reload_conf()")
            eventually(lambda: admin.execute(show).fetchone() == ("serializable",))
            assert conn.execute(show).fetchone() == ("read committed",)
        finally:
            admin.execute("ALTER SYSTEM RESET default_transaction_isolation")
            admin.execute("SELECT pg_reload_conf()")


def test_timeouts_of_the_user_replace_the_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    def parameters(query: str) -> list:
        values = conninfo_to_dict(parse_url(f"postgresql://db/tocsin{query}", "tocsin")[0])
        return [values.get(name) for name in ("connect_timeout", "tcp_user_timeout")]

    assert parameters("") == ["5", "10000"]
    assert parameters("?connect_timeout=30&tcp_user_timeout=0") == ["30", "0"]
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "30")
    assert parameters("") == [None, "10000"]
