"""A manual run is stored once, with its trigger, and only for a job that exists."""

from __future__ import annotations

from functools import partial

import pytest

from tests.platform.store.calls import after_commit, as_api
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.errors import ConflictError, NotFoundError
from tocsin.store.jobs import parse_ref
from tocsin.store.runs import manual

JOB = parse_ref("name:nightly", "default")
start = partial(manual.start, ref=JOB)


def test_run_is_stored_with_its_trigger(table: Table, database_url: str) -> None:
    table.job(name="nightly")
    key = as_api(database_url, start)
    assert (table.read(key, "status, attempt"), table.triggers(key)) == (
        ("scheduled", 0),
        [("run", 1, False)],
    )


def test_job_that_is_deleted_concurrently_gets_no_run(table: Table, database_url: str) -> None:
    key = table.run(table.job(), status="failed")
    with pytest.raises(NotFoundError, match="was deleted"):
        after_commit(
            table.conn, "UPDATE jobs SET deleted_at = now()", lambda: as_api(database_url, manual.rerun, key)
        )


def test_only_an_ended_run_can_be_retried(table: Table, database_url: str) -> None:
    key = table.run(table.job(), status="running")
    with pytest.raises(ConflictError, match="is running"):
        as_api(database_url, manual.rerun, key)
    table.conn.execute(set_status("failed"))
    assert table.triggers(as_api(database_url, manual.rerun, key)) == [("run", 1, False)]
