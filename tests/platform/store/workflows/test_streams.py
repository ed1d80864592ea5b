"""The stream of a workflow is complete when the workflow has ended."""

from __future__ import annotations

from functools import partial

from tests.platform.store.calls import after_commit, as_worker, claim_workflow
from tests.support.databases import scalar
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.store.workflows import streams


def test_workflow_that_ends_concurrently_gets_no_more_items(table: Table, database_url: str) -> None:
    chunk = streams.Chunk(key=claim_workflow(database_url, table).key, at=table.now(), values=[1])
    write = partial(as_worker, database_url, streams.write, [chunk])
    write()
    after_commit(table.conn, set_status("succeeded"), write)
    assert scalar(table.conn, "SELECT count(*) FROM run_logs") == 1
