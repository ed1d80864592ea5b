"""A step starts runs only under the epoch, for a running backfill of a job that exists."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from tests.platform.store.calls import after_commit, as_api
from tests.support.builder import Bench
from tests.support.databases import scalar
from tests.support.table import Table
from tocsin.model.backfill import Again
from tocsin.store import jobs
from tocsin.store.backfills import records, steps
from tocsin.store.shards import parse_shards

Step = Callable[[], int]


@pytest.fixture
def step(bench: Bench, database_url: str) -> Step:
    """Create a backfill of one scheduled time; provide a function that makes a step and counts the started runs."""
    at = bench.now().replace(microsecond=0) - timedelta(minutes=1)
    bench.job(name="hourly", schedule={"every": "1h", "anchor": at.isoformat()})
    ref = jobs.parse_ref("name:hourly", "default")
    request = records.Request(start=at, end=at, again=Again("failed"), most=1, total=1)
    backfill = as_api(database_url, lambda conn: records.create(conn, ref, jobs.get(conn, ref), request))
    shards = parse_shards(database_url)
    return lambda: (
        steps.step(bench.conn, bench.owned, ref.partition, backfill, timedelta(days=30), shards).started
    )


def triggered_runs(bench: Bench) -> list[tuple[Any, ...]]:
    return bench.conn.execute(
        "SELECT status, origin, kind FROM runs LEFT JOIN triggers USING (partition_id, job_id, scheduled_at)"
    ).fetchall()


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE partitions SET epoch = epoch + 1",
        "UPDATE backfills SET state = 'paused'",
        "UPDATE backfills SET state = 'cancelled'",
    ],
)
def test_stale_node_or_stopped_backfill_starts_no_run(bench: Bench, step: Step, change: str) -> None:
    bench.conn.execute(change)
    assert (step(), triggered_runs(bench)) == (0, [])


def test_locked_backfill_is_left_for_the_next_step(bench: Bench, table: Table, step: Step) -> None:
    bench.conn.execute("SET lock_timeout = '1s'")
    with table.conn.transaction():
        table.conn.execute("SELECT FROM backfills FOR UPDATE")
        assert step() == 0
    assert (step(), triggered_runs(bench)) == (1, [("scheduled", "backfill", "run")])


def test_job_that_is_deleted_concurrently_ends_its_backfill_once(
    bench: Bench, table: Table, step: Step
) -> None:
    assert after_commit(table.conn, "UPDATE jobs SET deleted_at = now()", step) == 0
    ended_at = scalar(bench.conn, "SELECT ended_at FROM backfills")
    assert (step(), triggered_runs(bench)) == (0, [])
    assert bench.conn.execute("SELECT state, ended_at FROM backfills").fetchall() == [("cancelled", ended_at)]
