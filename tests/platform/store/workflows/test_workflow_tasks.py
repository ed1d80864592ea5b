"""Only the holder of a lease extends the deadline of a workflow task."""

from __future__ import annotations

from datetime import timedelta
from uuid import uuid4

from tests.platform.store.calls import as_worker, claim_workflow
from tests.support.table import Table
from tocsin.store.workflows import workflow_tasks


def test_deadline_is_extended_only_with_the_token(table: Table, database_url: str) -> None:
    lease = claim_workflow(database_url, table)
    for token in (uuid4(), lease.token):
        as_worker(database_url, workflow_tasks.extend, lease.key, token, timedelta(days=2))
        assert table.read(lease.key, "deadline_at > now() + interval '1 day'") == (token == lease.token)
