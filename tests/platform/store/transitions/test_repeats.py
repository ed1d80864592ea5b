"""Redrives and backfills repeat a run only while it is final and its job exists."""

from __future__ import annotations

import pytest

from tests.platform.store.calls import after_commit
from tests.support.builder import Bench
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import repeats


@pytest.mark.parametrize("by", ["redrive", "backfill"])
def test_only_final_runs_of_existing_jobs_are_repeated(bench: Bench, table: Table, by: str) -> None:
    _, deleted, restarted = keys = [table.run(table.job(), status="failed") for _ in range(3)]
    table.conn.execute("UPDATE jobs SET deleted_at = now() WHERE job_id = %s", (deleted.job_id,))
    restart = f"{set_status('running')} WHERE job_id = '{restarted.job_id}'"
    after_commit(
        table.conn,
        restart,
        lambda: bench.conn.execute(Days.of_keys(keys).bind(repeats.REPEAT), key_arguments(keys) | {"by": by}),
    )
    assert [table.read(key) for key in keys] == ["scheduled", "failed", "running"]
    assert [table.triggers(key) for key in keys] == [[("run", 2, False)], [], []]
