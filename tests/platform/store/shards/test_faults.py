"""The API's transactions and a worker's statements agree on which errors of the server are worth a retry."""

from __future__ import annotations

import asyncio

import psycopg
import pytest
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from tests.support.patience import eventually
from tocsin.errors import ShardUnavailableError
from tocsin.store.shards import connect, engine_for, parse_shards, transactions
from tocsin.store.shards.faults import Fault, classify
from tocsin.store.shards.shard_connection import ShardConnection

CONDITIONS = {
    "read_only_sql_transaction": Fault.READ_ONLY,
    "disk_full": Fault.EXHAUSTED,
    "deadlock_detected": Fault.DEADLOCK,
    "serialization_failure": Fault.ISOLATION,
    "lock_not_available": Fault.LOCK_TIMEOUT,
    "query_canceled": Fault.STATEMENT_TIMEOUT,
    "undefined_table": Fault.NOT_MIGRATED,
    "undefined_column": Fault.NOT_MIGRATED,
    "insufficient_privilege": Fault.FORBIDDEN,
    "unique_violation": None,
    "untranslatable_character": None,
    "program_limit_exceeded": None,
    "statement_too_complex": None,
    "admin_shutdown": Fault.UNREACHABLE,  # last, because it opens the breaker
}


async def run_in_worker(url: str, statement: str) -> None:
    connection = ShardConnection(url, "only")
    try:
        await connection.run(lambda conn: conn.execute(statement))
    finally:
        await connection.close()


def test_only_faults_of_the_shard_make_it_unavailable(database_url: str) -> None:
    (shard,) = parse_shards(f"{database_url}?connect_timeout=9").shards  # an address with its own breaker
    for condition, fault in CONDITIONS.items():
        statement = f"DO $$ BEGIN RAISE {condition}; END $$"
        with connect(database_url) as conn, pytest.raises(psycopg.Error) as raised:
            conn.execute(statement)
        assert classify(raised.value) is fault
        with pytest.raises(ShardUnavailableError if fault else DBAPIError):
            transactions.run(shard, lambda conn, statement=statement: conn.exec_driver_sql(statement))
        with pytest.raises(ShardUnavailableError if fault else psycopg.Error):
            asyncio.run(run_in_worker(database_url, statement))
    engine_for(shard.url).dispose()


def test_session_that_was_idle_in_a_transaction_for_too_long_is_a_lost_connection(database_url: str) -> None:
    (shard,) = parse_shards(f"{database_url}?connect_timeout=8").shards  # an address with its own breaker

    def stall(conn: Connection) -> None:
        pid = conn.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        conn.exec_driver_sql("SET LOCAL idle_in_transaction_session_timeout = 1")
        eventually(
            lambda: not observer.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).rowcount
        )
        conn.exec_driver_sql("SELECT 1")

    with connect(database_url) as observer, pytest.raises(ShardUnavailableError):
        transactions.run(shard, stall)
    engine_for(shard.url).dispose()
