"""The API's transactions and a worker's statements agree on which errors of the server are worth a retry."""

from __future__ import annotations

import asyncio

import psycopg
import pytest
from sqlalchemy.exc import DBAPIError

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
