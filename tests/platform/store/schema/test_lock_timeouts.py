"""Limits apply to one block, and table locks get past an autovacuum without blocking writers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psycopg
import pytest
from alembic import command

from tests.support.databases import scalar
from tests.support.patience import eventually
from tests.support.postgres import StockPostgres
from tests.support.table import Table
from tocsin.store.moves import copying
from tocsin.store.schema import days, live_runs, migrate, old_rows
from tocsin.store.schema.lock_timeouts import lock_timeout, locking_transaction
from tocsin.store.shards import connect, engine_for

# Only tables with SLOW_VACUUM are vacuumed.
AUTOVACUUM = {
    "autovacuum_naptime": 1,
    "autovacuum_vacuum_threshold": 10**9,
    "autovacuum_vacuum_insert_threshold": -1,
    "autovacuum_analyze_threshold": 10**9,
    "fsync": False,
}
SLOW_VACUUM = ("vacuum_insert_threshold = 1", "vacuum_cost_limit = 1", "vacuum_cost_delay = 100")
ENDED_RUNS = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, finished_at)
SELECT 1, gen_random_uuid(), at, 'succeeded', 'schedule', 1, 'default', 'http', at
FROM generate_series(1, 10000), (SELECT now() - interval '3 days') AS day (at)
"""
IS_VACUUMED = """
SELECT count(*) FROM pg_stat_progress_vacuum v JOIN pg_class c ON v.relid IN (c.oid, c.reltoastrelid)
WHERE c.relname = %s
"""


@pytest.fixture
def url() -> Iterator[str]:
    """Provide an empty database on a server that starts autovacuums within a second."""
    with StockPostgres(settings=AUTOVACUUM) as server:
        yield server.url


def migrate_to(url: str, revision: str) -> None:
    with engine_for(url).connect() as connection:
        command.upgrade(migrate.config(connection), revision)
        connection.commit()
    engine_for(url).dispose()
    with connect(url) as conn:
        days.make_ahead(conn, back=3, ahead=1)


def start_vacuum(conn: psycopg.Connection, table: str, rows: str, prefix: str = "") -> None:
    """Insert rows, and wait for an autovacuum of the table that lasts for minutes."""
    conn.execute(rows)
    conn.execute(f"ALTER TABLE {table} SET ({', '.join(f'{prefix}autovacuum_{o}' for o in SLOW_VACUUM)})")
    eventually(lambda: scalar(conn, IS_VACUUMED, table))


def start_vacuum_of_runs(conn: psycopg.Connection) -> str:
    name = days.name_of("runs", days.today(conn) - timedelta(days=3))
    start_vacuum(conn, name, ENDED_RUNS)
    return name


def test_previous_limit_applies_again_also_after_an_error(database_url: str) -> None:
    with connect(database_url, session={"lock_timeout": "1s"}) as conn:
        with lock_timeout(conn, "0"):
            assert conn.execute("SHOW lock_timeout").fetchone() == ("0",)
        with pytest.raises(psycopg.errors.DivisionByZero), lock_timeout(conn, "3s"):
            conn.execute("SELECT 1 / 0")
        assert conn.execute("SHOW lock_timeout").fetchone() == ("1s",)


@pytest.mark.slow
@pytest.mark.integration
def test_upgrade_and_move_cancel_an_autovacuum(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrate, "_TRIES", 3)
    monkeypatch.setattr(copying, "_LOCK_TRIES", 3)
    migrate_to(url, "0062")
    with connect(url) as conn:
        start_vacuum_of_runs(conn)
        migrate.upgrade(url)
        assert migrate.current(conn) == migrate.head()
        start_vacuum_of_runs(conn)
        copying.raise_fence(conn, 16, 31)
        start_vacuum_of_runs(conn)
        copying.drop_fences(conn)
        assert scalar(conn, "SELECT count(*) FROM pg_trigger WHERE starts_with(tgname, 'fence_')") == 0


def reduce_day(conn: psycopg.Connection) -> None:
    table = Table(conn)
    table.run(table.job(), back=3 * 86_400)
    name = start_vacuum_of_runs(conn)
    days.drop_before(conn, days.today(conn) - timedelta(days=2))
    assert scalar(conn, f"SELECT count(*) FROM {name}") == 1


def drop_day(conn: psycopg.Connection) -> None:
    conn.execute("SET deadlock_timeout = '6s'")
    start_vacuum_of_runs(conn)
    oldest = days.today(conn) - timedelta(days=2)
    assert days.drop_before(conn, oldest) == [oldest - timedelta(days=1)]


def purge_specs(conn: psycopg.Connection) -> None:
    rows = "INSERT INTO specs (spec_id, spec) SELECT n, to_jsonb(repeat('x', 1500)) FROM generate_series(1, 1000) n"
    start_vacuum(conn, "specs", rows)
    cutoffs = old_rows.cutoffs(conn, retention_days=1, audit_days=1)
    assert sum(old_rows.purge(conn, old_rows.RULES["specs"], cutoffs)) == 1000


def move_horizon(conn: psycopg.Connection) -> None:
    conn.execute("SET deadlock_timeout = '6s'")
    conn.execute(ENDED_RUNS)
    rows = f"INSERT INTO old_live_runs ({', '.join(live_runs.COLUMNS)}) SELECT {', '.join(live_runs.COLUMNS)} FROM runs"
    start_vacuum(conn, "old_live_runs", rows)
    live_runs.maintain(conn)
    assert scalar(conn, "SELECT isfinite(live_horizon())")


def truncate_large_values(conn: psycopg.Connection) -> None:
    conn.execute("CREATE TABLE large (value text); ALTER TABLE large ALTER value SET STORAGE EXTERNAL")
    start_vacuum(conn, "large", "INSERT INTO large VALUES (repeat('x', 5000000))", prefix="toast.")
    options = "SELECT array_agg(reloptions::text) FROM pg_class WHERE reloptions::text LIKE '%autovacuum%'"
    before = scalar(conn, options)
    with locking_transaction(conn, "large"):
        conn.execute("TRUNCATE large")
    assert scalar(conn, options) == before


@pytest.mark.long
@pytest.mark.integration
@pytest.mark.parametrize("step", [reduce_day, drop_day, purge_specs, move_horizon, truncate_large_values])
def test_maintenance_cancels_an_autovacuum(url: str, step: Callable[[psycopg.Connection], None]) -> None:
    migrate_to(url, "head")
    with connect(url, session=old_rows.SESSION) as conn:
        step(conn)


@pytest.mark.slow
def test_wait_for_a_vacuum_that_is_not_cancelled_blocks_no_writer(new_database: Callable[..., str]) -> None:
    url = new_database(migrated=False)
    migrate_to(url, "0062")
    waiting = """
        SELECT mode FROM pg_locks JOIN pg_database d ON d.oid = database
        WHERE NOT granted AND datname = current_database()"""
    with ThreadPoolExecutor(1) as pool, connect(url, autocommit=False) as vacuum, connect(url) as conn:
        vacuum.execute(f"LOCK {days.name_of('runs', days.today(conn))} IN SHARE UPDATE EXCLUSIVE MODE")
        upgrading = pool.submit(migrate.upgrade, url)
        assert eventually(lambda: conn.execute(waiting).fetchall()) == [("ShareUpdateExclusiveLock",)]
        conn.execute("SET lock_timeout = 1; UPDATE runs SET error = NULL")
        vacuum.rollback()
        upgrading.result()
