"""After a failover, connections that lead to the former primary are replaced without a restart."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psycopg
import pytest
from sqlalchemy import text

from beatshard.services.permits import PermitGranter
from tests.support.databases import Databases, libpq
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.store.shards import Shard, engine_for, transactions

_WRITE = "UPDATE partitions SET owner = owner WHERE partition_id = 1"


@pytest.fixture
def shard(database_url: str) -> Iterator[Shard]:
    yield Shard(name="0-1023", url=database_url, ranges=((0, 1023),))
    engine_for(database_url).dispose()


@contextmanager
def _standby(databases: Databases, shard: Shard) -> Iterator[None]:
    """Connections that are opened in this block stay read-only, like those to a standby."""
    name = psycopg.conninfo.conninfo_to_dict(libpq(shard.url))["dbname"]
    with psycopg.connect(libpq(databases.server.url_of("postgres")), autocommit=True) as conn:
        conn.execute(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
        yield
        conn.execute(f"ALTER DATABASE {name} RESET default_transaction_read_only")


def _write_through_the_api(shard: Shard) -> Callable[[], int]:
    return lambda: transactions.run(shard, lambda conn: conn.execute(text(_WRITE)).rowcount)


def _write_through_the_driver(shard: Shard) -> Callable[[], int]:
    return lambda: transactions.run(shard, lambda conn: transactions.driver(conn).execute(_WRITE).rowcount)


def _write_through_the_permit_granter(shard: Shard) -> Callable[[], int]:
    permit_granter = PermitGranter([], Settings(database_url=shard.url))
    return lambda: permit_granter._run_in(shard, lambda conn: conn.execute(_WRITE).rowcount)


@pytest.mark.parametrize(
    "writer", [_write_through_the_api, _write_through_the_driver, _write_through_the_permit_granter]
)
def test_first_write_after_a_failover_succeeds(
    databases: Databases, shard: Shard, writer: Callable[[Shard], Callable[[], int]]
) -> None:
    write = writer(shard)
    with _standby(databases, shard), pytest.raises((ShardUnavailableError, psycopg.Error), match="read-only"):
        write()
    assert write() == 1


def test_server_that_takes_no_writes_is_still_read(databases: Databases, shard: Shard) -> None:
    with _standby(databases, shard):
        for _ in range(5):
            assert transactions.run(shard, lambda conn: conn.execute(text("SELECT 1")).scalar_one()) == 1
