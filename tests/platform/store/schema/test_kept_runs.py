"""Runs are kept for the retention after their end, a workflow with its activities, and all other runs are removed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg.pq import TransactionStatus
from psycopg.types.json import Jsonb

from tests.support.run_states import set_status
from tocsin.clock import to_micros
from tocsin.ids import RunKey, own_run
from tocsin.model.status import FINAL
from tocsin.store.moves import sql as move_sql
from tocsin.store.schema import days, kept_runs
from tocsin.store.shards import connect

DAY = timedelta(days=1)
_SESSION_STATE = """
SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database WHERE locktype = 'advisory' AND datname = current_database()
UNION ALL SELECT FROM pg_class WHERE relpersistence = 't'
"""
_ROWS = {
    "attempts": "1, now(), now(), 'w', NULL, 'timeout', NULL",
    "run_outputs": "1, 'text/plain', 1, false, 'x'",
    "run_logs": "1, 1, 1, '[]'",
    "workflow_events": "1, 'started', now(), '{}'",
}


@dataclass
class History:
    """Runs of a day that is ten days past the retention."""

    conn: psycopg.Connection[Any]
    day: date
    oldest: date

    def run(self, status: str = "succeeded", *, key: RunKey | None = None, **columns: Any) -> RunKey:
        """Insert a run with a row in every table. By default it has ended at its scheduled time."""
        key = key or self.key(time(12))
        finished_at = key.scheduled_at if status in FINAL else None
        row = {"task_kind": "http", "finished_at": finished_at, "status": status, **columns}
        row["lease_token"] = uuid4() if status == "running" else None
        self.conn.execute(
            f"INSERT INTO runs (partition_id, job_id, scheduled_at, origin, job_version, tier, {', '.join(row)})"
            f" VALUES (%s, %s, %s, 'manual', 1, 'default'{', %s' * len(row)})",
            (*_key(key), *row.values()),
        )
        for table in _ROWS:
            self.add(table, key)
        return key

    def add(self, table: str, key: RunKey) -> None:
        self.conn.execute(f"INSERT INTO {table} VALUES (%s, %s, %s, {_ROWS[table]})", _key(key))

    def key(self, at: time) -> RunKey:
        return RunKey(uuid4(), to_micros(datetime.combine(self.day, at, UTC)))

    def child(
        self, parent: RunKey, seq: int, status: str = "succeeded", link: str = "of", **more: Any
    ) -> RunKey:
        own = Jsonb({link: {"job": str(parent.job_id), "at": parent.scheduled_at.isoformat()}, "seq": seq})
        return self.run(status, key=own_run(parent, seq), own=own, **{"task_kind": "activity", **more})

    def keys(self, table: str = "runs") -> set[RunKey]:
        rows = self.conn.execute(f"SELECT job_id, scheduled_at FROM {table}")
        return {RunKey(job_id, to_micros(at)) for job_id, at in rows}

    def expire(self, later: timedelta = timedelta(0)) -> list[date]:
        return days.drop_before(self.conn, self.oldest + later)


def _key(key: RunKey) -> tuple[Any, ...]:
    return key.partition, key.job_id, key.scheduled_at


@pytest.fixture
def history(database_url: str) -> Iterator[History]:
    with connect(database_url) as conn:
        day = days.today(conn) - 40 * DAY
        days.ensure(conn, [day, day + DAY])
        yield History(conn, day, day + 10 * DAY)


@pytest.fixture(params=["rewrite", "delete"])
def either_method(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "delete":
        monkeypatch.setattr(kept_runs, "MAX_REWRITTEN_BYTES", 0)


@pytest.mark.slow
@pytest.mark.usefixtures("either_method")
@pytest.mark.parametrize("kind", ["workflow", "http"])
def test_run_is_kept_for_the_retention_after_its_end(history: History, kind: str) -> None:
    history.run()
    late = history.run(task_kind=kind, finished_at=datetime.combine(history.oldest, time(3), UTC))
    assert history.expire() == [history.day + DAY]
    assert [history.keys(table) for table in days.DAILY] == [{late}] * len(days.DAILY)
    assert history.expire(later=DAY) == [history.day]


@pytest.mark.slow
@pytest.mark.usefixtures("either_method")
@pytest.mark.parametrize("status", ["scheduled", "waiting", "queued", "running"])
def test_live_workflow_keeps_only_its_activities_and_children(history: History, status: str) -> None:
    workflow = history.run(status, task_kind="workflow")
    child = history.child(workflow, 1, task_kind="workflow")
    kept = {workflow, child, history.child(workflow, 2), history.child(child, 1)}
    history.child(history.run(task_kind="workflow"), 1)
    assert kept_runs.is_overdue(history.conn, history.day, history.oldest)
    history.expire()
    assert [history.keys(table) for table in days.DAILY] == [kept] * len(days.DAILY)
    assert not kept_runs.is_overdue(history.conn, history.day, history.oldest)


def test_detached_child_keeps_its_parent(history: History) -> None:
    parent = history.run(task_kind="workflow")
    child = history.child(parent, 2, "scheduled", link="parent", task_kind="workflow")
    kept = {parent, child, history.child(parent, 1), history.child(child, 1)}
    history.run()
    history.expire()
    assert history.keys() == kept


def test_workflow_before_midnight_keeps_the_day_of_its_activities(history: History) -> None:
    workflow = history.run("scheduled", key=history.key(time.max), task_kind="workflow")
    assert history.expire() == []
    activity = history.child(workflow, 1)
    history.expire()
    assert history.keys() == {workflow, activity}


def test_history_of_a_reset_child_is_kept_before_it_has_a_run(history: History) -> None:
    child = own_run(history.run("scheduled", task_kind="workflow"), 1)
    history.add("workflow_events", child)
    history.conn.execute("INSERT INTO workflow_inbox VALUES (%s, %s, %s, 'reset', 'reset')", _key(child))
    history.run()
    history.expire()
    assert child in history.keys("workflow_events")


def test_space_of_other_runs_is_returned_once(history: History) -> None:
    history.run("scheduled", task_kind="workflow")
    history.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, finished_at, status, origin, job_version, tier, task_kind)"
        " SELECT 1, gen_random_uuid(), scheduled_at, scheduled_at, 'succeeded', origin, 1, tier, 'http'"
        " FROM runs, generate_series(1, 5000)"
    )
    storage = "SELECT pg_relation_size(%(name)s), pg_relation_filenode(%(name)s)"
    name = {"name": f"runs_{history.day:%Y%m%d}"}
    history.expire()
    ((size, file),) = history.conn.execute(storage, name).fetchall()
    assert size <= 8 * 8192
    history.expire()
    assert history.conn.execute(storage, name).fetchall() == [(size, file)]


@pytest.mark.slow
@pytest.mark.usefixtures("either_method")
def test_runs_started_during_the_removal_are_kept(history: History) -> None:
    workflow, repeated = history.run("scheduled", task_kind="workflow"), history.run()
    history.run()
    kept = kept_runs.KeptRuns(history.conn, history.day, history.oldest)
    activity = history.child(workflow, 1, finished_at=datetime.now(UTC))
    history.conn.execute(f"{set_status('scheduled')} WHERE job_id = %s", (repeated.job_id,))
    for table in days.DAILY:
        kept.remove_others(f"{table}_{history.day:%Y%m%d}")
        assert history.keys(table) == {workflow, repeated, activity}


@pytest.mark.slow
def test_open_writer_postpones_the_removal(history: History, database_url: str) -> None:
    workflow, other = history.run("scheduled", task_kind="workflow"), history.run()
    history.conn.execute(f"DROP TABLE {', '.join(f'{t}_{history.day + DAY:%Y%m%d}' for t in days.DAILY)}")
    with connect(database_url, autocommit=False) as writer:
        writer.execute("UPDATE runs SET attempt = 7 WHERE status = 'scheduled'")
        history.expire()
        assert history.keys() == {workflow, other}
        writer.commit()
    history.expire()
    assert history.conn.execute("SELECT attempt FROM runs").fetchall() == [(7,)]


def test_older_snapshot_still_sees_kept_runs(history: History, database_url: str) -> None:
    history.run("scheduled", task_kind="workflow")
    history.run()
    with connect(database_url, autocommit=False) as backup:
        backup.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        history.expire()
        assert backup.execute("SELECT status FROM runs").fetchall() == [("scheduled",)]


def test_shard_move_suspends_removal(history: History, database_url: str) -> None:
    """The target has the ended activities of a workflow before it has the workflow."""
    activity = history.child(history.key(time(12)), 1)
    with connect(database_url) as mover:
        mover.execute(move_sql.TRY_LOCK)
        assert history.expire() == days.empty_outputs_before(history.conn, history.oldest) == []
    assert history.keys() == history.keys("run_outputs") == {activity}


@pytest.mark.slow
def test_removed_runs_leave_the_dead_letters(history: History) -> None:
    late = history.run("failed", finished_at=datetime.now(UTC))
    history.run("failed")
    history.conn.execute(
        "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM runs"
    )
    history.expire()
    assert history.keys("dead_runs") == {late}


@pytest.mark.slow
@pytest.mark.usefixtures("either_method")
@pytest.mark.parametrize("status", ["scheduled", "failed"])
def test_outputs_stay_while_a_workflow_or_its_reset_can_read_them(history: History, status: str) -> None:
    workflow = history.run(status, task_kind="workflow")
    kept = {workflow, history.child(workflow, 1), history.run(finished_at=datetime.now(UTC))}
    other = history.run()
    assert days.empty_outputs_before(history.conn, history.oldest) == [history.day]
    assert history.keys("run_outputs") == history.keys("run_logs") == kept
    assert history.keys() == kept | {other}


@pytest.mark.slow
@pytest.mark.parametrize("has_first_chapter", [False, True])
def test_work_of_deleted_chapters_has_its_own_retention(history: History, has_first_chapter: bool) -> None:
    workflow = history.run("scheduled", task_kind="workflow")
    if not has_first_chapter:
        history.conn.execute("DELETE FROM workflow_events")
    for number, after in ((9, 3), (12, 4)):
        row = (*_key(workflow), number, Jsonb({"after": after}))
        history.conn.execute(
            "INSERT INTO workflow_events VALUES (%s, %s, %s, %s, 'continued', now(), %s)", row
        )
    detached = history.child(workflow, 1, "scheduled", link="parent", task_kind="workflow")
    child = history.child(workflow, 2, task_kind="workflow")
    forgotten = {child, history.child(child, 1), history.child(workflow, 3)}
    kept = {workflow, detached, history.child(workflow, 4), history.child(workflow, 5)}
    history.expire()
    assert history.keys() == history.keys("run_outputs") == (kept | forgotten if has_first_chapter else kept)


@pytest.mark.slow
@pytest.mark.usefixtures("either_method")
def test_retention_needs_no_session_of_a_pooler(
    history: History, pgbouncer, database_url, monkeypatch
) -> None:
    workflow = history.run("scheduled", task_kind="workflow")
    kept = {workflow, history.child(workflow, 1)}
    history.run()
    with connect(pgbouncer.url_of(database_url)) as pooled:
        execute = pooled.execute

        def execute_in_any_session(*arguments, **options):
            if pooled.info.transaction_status == TransactionStatus.IDLE:
                assert not history.conn.execute(_SESSION_STATE).rowcount
            if "WITH RECURSIVE" in str(arguments[0]):  # compiling this statement takes seconds
                assert execute("SHOW jit").fetchone() == ("off",)
            return execute(*arguments, **options)

        monkeypatch.setattr(pooled, "execute", execute_in_any_session)
        assert days.drop_before(pooled, history.oldest) == [history.day + DAY]
    assert [history.keys(table) for table in days.DAILY] == [kept] * len(days.DAILY)
