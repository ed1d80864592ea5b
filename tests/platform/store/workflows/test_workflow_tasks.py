"""The deadline of a workflow task, and the results that it reads."""

from __future__ import annotations

from datetime import timedelta
from uuid import uuid4

import pytest

from tests.platform.store.calls import as_worker, claim_workflow
from tests.support.table import Table
from tocsin.store.workflows import workflow_tasks


def test_deadline_is_extended_only_with_the_token(table: Table, database_url: str) -> None:
    lease = claim_workflow(database_url, table)
    for token in (uuid4(), lease.token):
        as_worker(database_url, workflow_tasks.extend, lease.key, token, timedelta(days=2))
        assert table.read(lease.key, "deadline_at > now() + interval '1 day'") == (token == lease.token)


@pytest.mark.parametrize(
    ("encoding", "charset", "text"),
    [
        ("latin-1", "ISO-8859-1", "café"),
        ("utf-16", '"utf-16"', "café"),
        ("utf-8", "ISO-8859-1", "café"),
        ("latin-1", "unknown", "caf\ufffd"),
    ],
)
def test_result_is_decoded_by_its_charset(encoding: str, charset: str, text: str) -> None:
    output, media_type = "café".encode(encoding), f"text/plain; charset={charset}"
    assert workflow_tasks.outcome_of("succeeded", None, None, output, media_type) == {"result": text}
