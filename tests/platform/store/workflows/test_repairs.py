"""A repair or reset works on the status that a concurrent workflow task leaves."""

from __future__ import annotations

from functools import partial

from tests.platform.store.calls import after_commit, as_api, claim_workflow
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.store.workflows import repairs


def test_lock_returns_the_status_after_a_concurrent_end(table: Table, database_url: str) -> None:
    lock = partial(as_api, database_url, repairs.lock, claim_workflow(database_url, table).key)
    assert after_commit(table.conn, set_status("succeeded"), lock) == "succeeded"
