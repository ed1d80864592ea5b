"""Cancellation ends the runs that no worker holds, and marks the others."""

from __future__ import annotations

from functools import partial

import pytest

from tests.platform.store.calls import after_commit, as_api, blocking
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.errors import ConflictError
from tocsin.store.runs.cancellation import CancelCounts, cancel
from tocsin.store.shards.transactions import StaleReadError

ADD_TRIGGER = (
    "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
    " SELECT partition_id, now(), job_id, scheduled_at, 'run', 1 FROM runs"
)


def test_run_without_a_worker_ends_and_loses_its_trigger(table: Table, database_url: str) -> None:
    keys = [table.run(table.job(), status=status) for status in ("scheduled", "waiting", "queued")]
    table.conn.execute(ADD_TRIGGER)
    for key in keys:
        assert as_api(database_url, cancel, key) == CancelCounts(ended=1)
        assert (table.read(key), table.triggers(key)) == ("cancelled", [])


def test_ended_run_is_unchanged(table: Table, database_url: str) -> None:
    key = table.run(table.job(), status="succeeded")
    with pytest.raises(ConflictError, match="already ended"):
        as_api(database_url, cancel, key)
    assert table.read(key, "status, cancel_requested") == ("succeeded", False)


def test_run_that_is_claimed_concurrently_is_only_marked(table: Table, database_url: str) -> None:
    key = table.run(table.job())
    claim = f"{set_status('running')}, lease_owner = 'w'"
    assert after_commit(table.conn, claim, partial(as_api, database_url, cancel, key)) == CancelCounts(
        requested=1
    )
    assert table.read(key, "status, cancel_requested") == ("running", True)


def test_cancel_waits_for_the_node_that_holds_the_trigger(table: Table, database_url: str) -> None:
    """If the run were locked first, the node's update would deadlock with the deletion of the trigger."""
    key = table.run(table.job(), status="scheduled")
    table.conn.execute(ADD_TRIGGER)
    work = partial(as_api, database_url, cancel, key)
    with blocking(table.conn, "SELECT FROM triggers FOR UPDATE", work) as counts:
        table.conn.execute("SELECT FROM runs FOR UPDATE NOWAIT")
        table.send_due([key])
    assert (counts.result(), table.read(key)) == (CancelCounts(ended=1), "cancelled")


def test_cancel_waits_for_the_lock_of_a_job_with_an_overlap_policy(table: Table, database_url: str) -> None:
    work = partial(as_api, database_url, cancel, table.run(table.job(concurrency="queue")))
    assert after_commit(table.conn, "SELECT FROM jobs FOR NO KEY UPDATE", work) == CancelCounts(ended=1)


def test_concurrent_retry_restarts_the_cancellation(table: Table, database_url: str) -> None:
    work = partial(as_api, database_url, cancel, table.run(table.job(), status="running"))
    with pytest.raises(StaleReadError):
        after_commit(table.conn, f"{set_status('scheduled')}; {ADD_TRIGGER}", work)
