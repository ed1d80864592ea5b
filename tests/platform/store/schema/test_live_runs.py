"""The view has exactly the live runs, wherever the horizon is."""

from __future__ import annotations

from datetime import timedelta

import psycopg
import pytest
from alembic import command

from tests.support.databases import scalar
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.store.schema import days, live_runs, migrate
from tocsin.store.shards import connect, engine_for

COLUMNS = ", ".join(live_runs.COLUMNS)


def assert_view_is_current(table: Table, copies: int) -> None:
    rows = [
        table.conn.execute(f"SELECT {COLUMNS} FROM {source} ORDER BY 1, 2, 3").fetchall()
        for source in ("live_runs", "runs WHERE finished_at IS NULL")
    ]
    assert rows[0] == rows[1]
    assert scalar(table.conn, "SELECT count(*) FROM old_live_runs") == copies


def pass_today(conn: psycopg.Connection) -> None:
    live_runs.move_horizon(conn, days.today(conn) + timedelta(days=1))


def test_copies_follow_every_change_of_a_run(table: Table) -> None:
    job = table.job()
    first, _, _ = (table.run(job, status=status) for status in ("queued", "running", "failed"))
    assert_view_is_current(table, copies=0)
    pass_today(table.conn)
    assert_view_is_current(table, copies=2)
    table.run(job, status="waiting")
    for statement, copies in (
        (f"{set_status('scheduled')}, attempt = 5, reason = 'limit'", 4),
        (f"{set_status('succeeded')} WHERE scheduled_at = '{first.scheduled_at}'", 3),
        ("DELETE FROM runs", 0),
    ):
        table.conn.execute(statement)
        assert_view_is_current(table, copies)


def test_horizon_waits_for_a_writer_that_has_not_seen_it(
    table: Table, database_url: str, monkeypatch
) -> None:
    monkeypatch.setattr(live_runs, "_TRIES", 2)
    table.run(table.job(), status="failed")
    with connect(database_url, autocommit=False) as writer:
        writer.execute(set_status("scheduled"))
        with pytest.raises(psycopg.errors.LockNotAvailable):
            pass_today(table.conn)
        writer.commit()
    assert_view_is_current(table, copies=0)
    pass_today(table.conn)
    assert_view_is_current(table, copies=1)


def test_replicated_copies_beyond_the_horizon_are_replaced(table: Table) -> None:
    job = table.job()
    ended, _ = table.run(job), table.run(job)
    table.conn.execute(f"INSERT INTO old_live_runs ({COLUMNS}) SELECT {COLUMNS} FROM runs")
    table.conn.execute(set_status("running"))
    table.conn.execute(f"{set_status('cancelled')} WHERE scheduled_at = '{ended.scheduled_at}'")
    assert_view_is_current(table, copies=2)
    pass_today(table.conn)
    assert_view_is_current(table, copies=1)


def test_horizon_never_moves_back(table: Table) -> None:
    pass_today(table.conn)
    table.run(table.job())
    live_runs.maintain(table.conn)
    table.conn.execute(set_status("running"))
    assert_view_is_current(table, copies=1)


def test_days_of_a_job_have_its_old_live_runs(table: Table) -> None:
    today = table.now()
    days.ensure(table.conn, [days.day_of(today - timedelta(days=9))])
    job, other = table.job(), table.job()
    table.run(job, back=9 * 86_400)
    count = "SELECT count(*) FROM runs WHERE ON_DAYS(scheduled_at)"
    counts = [
        scalar(table.conn, live_runs.days_of_jobs(table.conn, [job_id]).bind(count))
        for job_id in (job, other)
    ]
    assert counts == [1, 0]


@pytest.mark.slow
def test_role_that_could_read_the_runs_can_read_the_view(new_database) -> None:
    url = new_database(migrated=False)
    with engine_for(url).connect() as connection:
        config = migrate.config(connection)
        command.upgrade(config, "0055")
        connection.exec_driver_sql("GRANT SELECT ON runs TO pg_monitor")
        connection.commit()
        command.upgrade(config, "0056")
        may_read = "SELECT has_table_privilege('pg_monitor', 'live_runs', 'SELECT')"
        assert connection.exec_driver_sql(may_read).scalar()
