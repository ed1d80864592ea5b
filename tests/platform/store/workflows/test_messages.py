"""Messages wait for a workflow task that is being stored, and then see its writes."""

from __future__ import annotations

from functools import partial

import pytest

from tests.platform.store.calls import after_commit, as_api, claim_workflow
from tests.support.databases import scalar
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.errors import ConflictError
from tocsin.store.workflows import messages


def test_workflow_that_ends_concurrently_rejects_a_signal(table: Table, database_url: str) -> None:
    signal = partial(
        as_api, database_url, messages.signal, claim_workflow(database_url, table).key, "stop", [], {}
    )
    with pytest.raises(ConflictError, match="ended"):
        after_commit(table.conn, set_status("succeeded"), signal)


def test_update_that_is_stored_concurrently_is_not_sent_again(table: Table, database_url: str) -> None:
    key = claim_workflow(database_url, table).key
    store = """INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
        SELECT partition_id, job_id, scheduled_at, 1, 'update', now(), '{"id": "u1"}' FROM runs FOR NO KEY UPDATE"""
    after_commit(
        table.conn, store, partial(as_api, database_url, messages.ask, key, "update", "add", [], {}, "u1")
    )
    assert scalar(table.conn, "SELECT count(*) FROM workflow_inbox") == 0


def test_resume_wakes_a_workflow_that_pauses_concurrently(table: Table, database_url: str) -> None:
    key = claim_workflow(database_url, table).key
    as_api(database_url, messages.pause, key, None)
    store = "UPDATE runs SET status = 'scheduled', reason = 'paused', lease_token = NULL"
    after_commit(table.conn, store, partial(as_api, database_url, messages.resume, key))
    assert table.triggers(key) == [("run", 1, False)]
