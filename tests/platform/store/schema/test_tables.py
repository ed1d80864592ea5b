"""The schema: migrations match the metadata, days are created and dropped, every key leads with the partition."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, timedelta
from uuid import uuid4

import psycopg
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from tocsin.model.status import FINAL
from tocsin.store.moves import sql as moves
from tocsin.store.schema import days, migrate, old_rows, tables
from tocsin.store.shards import connect, engine_for, first_shard

# Tables that are not about one job: they have no partition to lead with.
GLOBAL = {
    "overflow",
    "specs",
    "partitions",
    "nodes",
    "partition_claims",
    "workers",
    "celery_apps",
    "celery_beats",
    "releases",
    "alembic_version",
    "shard_identity",
    "maintenance_windows",
    "dead_messages",
    "delayed_stamp_revocations",
    "tokens",
}


def test_days_are_made_for_every_table_that_has_them() -> None:
    daily = [t.name for t in tables.metadata.sorted_tables if t.dialect_options["postgresql"]["partition_by"]]
    assert sorted(daily) == sorted(days.DAILY)


def test_every_table_moves_with_its_partition_or_is_tied_to_a_database() -> None:
    """Each shard has its own identity, moves, maintenance and revoked stamps; a move copies the specs that its rows need."""
    of_each_shard = (
        "shard_identity",
        "shard_moves",
        "maintenance_windows",
        "delayed_stamp_revocations",
        "specs",
        "overflow",  # messages, which a worker passes to the shard of their run
        "old_live_runs",  # the triggers of `runs` write it in each shard
    )
    places = [*(table.name for table in moves.FENCED), *first_shard.TABLES, *of_each_shard]
    assert sorted(places) == sorted(tables.metadata.tables)


def test_every_table_has_a_retention_or_a_reason_for_none() -> None:
    cleaned = {*days.DAILY, *old_rows.WITH_JOB, *(rule.table for rule in old_rows.RULES.values())}
    assert sorted([*cleaned, *old_rows.UNLIMITED]) == sorted(tables.metadata.tables)


def test_migrations_give_the_tables_of_the_metadata(database_url: str) -> None:
    names = set(tables.metadata.tables)
    with engine_for(database_url).connect() as connection:
        unchecked = "SELECT conname FROM pg_constraint WHERE conrelid = 'runs'::regclass AND NOT convalidated"
        for (name,) in connection.exec_driver_sql(unchecked).fetchall():  # Alembic cannot read NOT VALID
            connection.exec_driver_sql(f"ALTER TABLE runs VALIDATE CONSTRAINT {name}")
        context = MigrationContext.configure(
            connection, opts={"include_name": lambda name, kind, _: kind != "table" or name in names}
        )
        differences = compare_metadata(context, tables.metadata)
    assert [d for d in differences if d[0] != "add_table_comment"] == []


@pytest.mark.slow
def test_role_that_cannot_create_extensions_upgrades(new_database: Callable[..., str]) -> None:
    url = new_database(migrated=False)
    with connect(url) as conn:
        conn.execute("CREATE ROLE without_extensions LOGIN PASSWORD 'secret'")
        conn.execute("GRANT CREATE ON SCHEMA public TO without_extensions")
        migrate.upgrade(f"postgresql://without_extensions:secret@{url.partition('@')[2]}")
        state = conn.execute("SELECT version_num, to_regclass('jobs_search') FROM alembic_version").fetchone()
    assert state == (migrate.head(), None)


def test_every_key_leads_with_the_partition(database_url: str) -> None:
    with connect(database_url) as conn:
        rows = conn.execute(
            "SELECT c.conrelid::regclass::text, a.attname FROM pg_constraint c JOIN pg_attribute a"
            " ON a.attrelid = c.conrelid AND a.attnum = c.conkey[1] WHERE c.contype = 'p' AND c.connamespace = 'public'::regnamespace"
        ).fetchall()
    assert len(rows) > 10
    assert {table for table, column in rows if column != "partition_id"} <= GLOBAL


@pytest.mark.slow
def test_upgrading_twice_changes_nothing(database_url: str) -> None:
    with connect(database_url) as conn:
        before = conn.execute("SELECT count(*), max(epoch) FROM partitions").fetchone()
        migrate.upgrade(database_url)
        assert conn.execute("SELECT count(*), max(epoch) FROM partitions").fetchone() == before == (1024, 0)


@pytest.mark.slow
def test_shard_gets_the_partitions_of_its_range_only(new_database: Callable[..., str]) -> None:
    url = new_database(migrated=False)
    migrate.upgrade(url, first=512, last=1023)
    with connect(url) as conn:
        assert conn.execute("SELECT min(partition_id), max(partition_id) FROM partitions").fetchone() == (
            512,
            1023,
        )


@pytest.mark.slow
def test_days_are_made_once_and_ahead(database_url: str) -> None:
    migrate.upgrade(database_url)
    today = datetime.now(UTC).date()
    with connect(database_url) as connection:
        assert {today + timedelta(days=n) for n in range(-1, 8)} <= days.existing(connection)
        far = today + timedelta(days=30)
        assert days.ensure(connection, [far, today]) == [far]
        assert days.ensure(connection, [far]) == []


@pytest.mark.slow
def test_day_that_an_older_release_made_or_dropped_is_completed(database_url: str) -> None:
    migrate.upgrade(database_url)
    today = datetime.now(UTC).date()
    with connect(database_url) as conn:
        conn.execute(f"DROP TABLE run_logs_{today:%Y%m%d}")
        assert today not in days.existing(conn)
        assert days.make_ahead(conn, back=1, ahead=7) == [today]
        yesterday = today - timedelta(days=1)
        conn.execute(f"DROP TABLE runs_{yesterday:%Y%m%d}, attempts_{yesterday:%Y%m%d}")
        assert days.drop_before(conn, today) == [yesterday]
        assert conn.execute("SELECT to_regclass(%s)", (f"run_logs_{yesterday:%Y%m%d}",)).fetchone() == (None,)


def _insert_run(conn: psycopg.Connection[object], day: date, status: str) -> None:
    noon = datetime(day.year, day.month, day.day, 12, tzinfo=UTC)
    conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, finished_at, lease_token, origin, job_version, tier,"
        " task_kind) VALUES (1, gen_random_uuid(), %s, %s, %s, %s, 'schedule', 1, 'default', 'http')",
        (noon, status, noon if status in FINAL else None, uuid4() if status == "running" else None),
    )


def test_outputs_go_before_the_history(database_url: str) -> None:
    today = datetime.now(UTC).date()
    yesterday = today - timedelta(days=1)
    with connect(database_url) as conn:
        for day in (yesterday, today):
            _insert_run(conn, day, "succeeded")
        conn.execute(
            "INSERT INTO run_outputs SELECT partition_id, job_id, scheduled_at, 1, 'text/plain', 1, false, 'x' FROM runs"
        )
        assert days.empty_outputs_before(conn, today) == [yesterday]
        assert days.empty_outputs_before(conn, today) == []
        assert conn.execute("SELECT count(*) FROM run_outputs").fetchone() == (1,)
        assert conn.execute("SELECT count(*) FROM runs").fetchone() == (2,)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "dropped"), [("succeeded", True), ("running", False), ("scheduled", False)]
)
def test_retention_drops_days_but_never_a_live_run(database_url: str, status: str, dropped: bool) -> None:
    today = datetime.now(UTC).date()
    yesterday = today - timedelta(days=1)
    with connect(database_url) as conn:
        _insert_run(conn, yesterday, status)
        assert days.drop_before(conn, today) == ([yesterday] if dropped else [])
        assert (yesterday in days.existing(conn)) is not dropped
        assert conn.execute("SELECT count(*) FROM runs").fetchone() == (0 if dropped else 1,)


@pytest.mark.slow
def test_upgrades_at_the_same_time_wait_for_each_other(new_database: Callable[..., str]) -> None:
    """Also while an index is built concurrently, which waits for every older snapshot."""
    url = new_database(migrated=False)
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(migrate.upgrade, [url] * 3))
    with connect(url) as conn:
        assert conn.execute("SELECT version_num FROM alembic_version").fetchall() == [(migrate.head(),)]
