"""Day partitions are created and dropped during long reads and writes, and an interrupted drop is completed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, timedelta
from typing import Any

import psycopg
import pytest
from alembic import command

from beatshard.services.retention import Retention
from tests.support.databases import libpq, role_without_tables
from tocsin.config.settings import Settings
from tocsin.store.cluster import state
from tocsin.store.schema import days, migrate
from tocsin.store.shards import connect, engine_for

# The properties that distinguish two partitions of a table, other than their names.
_COLUMNS = """
SELECT attname, atttypid::regtype::text, attnotnull, attstorage::text, attcompression::text, attidentity::text,
       (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)
FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_STORAGE = "SELECT reloptions, relpersistence::text, reltablespace FROM pg_class WHERE oid = %s::regclass"
_INDEXES = """
SELECT replace(pg_get_indexdef(indexrelid), %s::text, 'DAY'), indisvalid, indisprimary,
       (SELECT inhparent::regclass::text FROM pg_inherits WHERE inhrelid = indexrelid)
FROM pg_index WHERE indrelid = %s::regclass ORDER BY 1
"""
_RULES = """
SELECT replace(conname, %s::text, 'DAY'), contype::text, pg_get_constraintdef(oid), conparentid <> 0
FROM pg_constraint WHERE conrelid = %s::regclass ORDER BY 1
"""


@pytest.fixture
def conn(database_url: str) -> Iterator[psycopg.Connection[Any]]:
    with connect(database_url) as connection:
        yield connection


@pytest.fixture
def today(conn: psycopg.Connection[Any]) -> date:
    return days.today(conn)


def _described(conn: psycopg.Connection[Any], name: str) -> list[Any]:
    return [
        conn.execute(_COLUMNS, (name,)).fetchall(),
        conn.execute(_STORAGE, (name,)).fetchall(),
        conn.execute(_INDEXES, (name, name)).fetchall(),
        conn.execute(_RULES, (name, name)).fetchall(),
    ]


def _tables(conn: psycopg.Connection[Any], day: date) -> list[str]:
    rows = conn.execute(
        "SELECT relname FROM pg_class WHERE relkind = 'r' AND relname LIKE %s", (f"%\\_{day:%Y%m%d}",)
    )
    return [name for (name,) in rows]


def test_day_is_made_while_others_read_and_write(
    database_url: str, conn: psycopg.Connection[Any], today: date
) -> None:
    """The reader is a `pg_dump`, the writer a forgotten transaction; neither waits for the new day nor delays it."""
    far = today + timedelta(days=30)
    lock = "LOCK TABLE {} IN {} MODE"
    with connect(database_url, autocommit=False) as dump, connect(database_url, autocommit=False) as writer:
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
        dump.execute(lock.format(", ".join(days.DAILY), "ACCESS SHARE").encode())
        writer.execute(lock.format(", ".join(days.DAILY), "ROW EXCLUSIVE").encode())
        conn.execute("SET lock_timeout = '2s'")
        with conn.transaction():
            assert days.ensure(conn, [far]) == [far]
            with connect(database_url) as worker:  # the new day is not committed yet
                worker.execute("SET lock_timeout = '2s'")
                worker.execute("SELECT FROM runs")
                worker.execute("UPDATE runs SET attempt = attempt")
    assert far in days.existing(conn)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0003", "0015", "head"])
def test_attached_day_is_like_one_made_with_its_table(new_database: Callable[..., str], release: str) -> None:
    url = new_database(migrated=False)
    with engine_for(url).connect() as connection:
        command.upgrade(migrate.config(connection), release)
        connection.commit()
    engine_for(url).dispose()
    migrate.upgrade(url)
    with connect(url) as conn:
        other, made = (days.today(conn) + timedelta(days=n) for n in (30, 31))
        assert days.ensure(conn, [made]) == [made]
        for table in days.DAILY:
            names = [f"{table}_{day:%Y%m%d}" for day in (other, made)]
            storage = " WITH (fillfactor = 70)" if table == "runs" else ""
            conn.execute(
                f"CREATE TABLE {names[0]} PARTITION OF {table} FOR VALUES FROM ('{other} 00:00+00')"
                f" TO ('{made} 00:00+00'){storage}".encode()
            )
            assert _described(conn, names[1]) == _described(conn, names[0])


def test_interrupted_detach_is_completed(
    database_url: str, conn: psycopg.Connection[Any], today: date
) -> None:
    yesterday = today - timedelta(days=1)
    days.drop_before(conn, yesterday)  # the template may be from before midnight
    name = f"run_logs_{yesterday:%Y%m%d}"
    with connect(database_url, autocommit=False) as dump:
        dump.execute("SELECT FROM run_logs")
        conn.execute("SET lock_timeout = '100ms'")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            conn.execute(f"ALTER TABLE run_logs DETACH PARTITION {name} CONCURRENTLY".encode())
    assert days.drop_before(conn, today) == [yesterday]
    assert _tables(conn, yesterday) == []


class _Dying(psycopg.Connection[Any]):
    """The connection of a node that dies after it has detached a partition."""

    def execute(self, query: Any, *arguments: Any, **options: Any) -> psycopg.Cursor[Any]:
        if str(query).startswith("DROP TABLE"):
            raise KeyboardInterrupt
        return super().execute(query, *arguments, **options)


def test_detached_day_is_dropped_by_the_next_maintenance(
    database_url: str, conn: psycopg.Connection[Any], today: date
) -> None:
    yesterday = today - timedelta(days=1)
    days.drop_before(conn, yesterday)  # the template may be from before midnight
    conn.execute("CREATE TABLE runs_20200101 (kept_by TEXT)")  # detached by an operator, as an archive
    with suppress(KeyboardInterrupt), _Dying.connect(libpq(database_url), autocommit=True) as node:
        days.drop_before(node, today)
    assert len(_tables(conn, yesterday)) == len(days.DAILY)
    assert days.drop_before(conn, today) == [yesterday]
    assert _tables(conn, yesterday) == []
    assert _tables(conn, date(2020, 1, 1)) == ["runs_20200101"]


def test_role_that_does_not_own_the_tables_is_reported_at_the_start(
    database_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    with role_without_tables(database_url) as url:
        for address in (database_url, url):
            settings = Settings(database_url=address)
            Retention([], settings).check_owner(settings.shards.shards[0])
    (message,) = [record.getMessage() for record in caplog.records]
    assert message.startswith("role_not_owner shard=0-1023 role=without_tables owner=tocsin")


def test_days_that_maintenance_has_not_made_are_counted(conn: psycopg.Connection[Any], today: date) -> None:
    days.make_ahead(conn, back=1, ahead=7)
    assert state.read_shard(conn, range(1024), 8).days_missing == 0
    assert state.read_shard(conn, range(1024), 10).days_missing == 2
