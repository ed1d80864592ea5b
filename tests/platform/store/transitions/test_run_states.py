"""Stored state of a run: the suspension of its attempt, and the constraints."""

from __future__ import annotations

from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest

from tests.platform.store.calls import as_worker
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.model.status import Suspension
from tocsin.store.attempts import leases, results
from tocsin.store.attempts.records import Lease
from tocsin_tasks.execution.outcome import AwaitCallback, conclude, suspended

HOUR = timedelta(hours=1)
STORED = "suspension, lease_owner, reason, error"
FORMS = {
    "callback": ("callback:w", None, None),
    "pause": (None, "handed_over", "its workflow is paused"),
    "deployment": (None, "handed_over", "the worker was stopped; another one resumes the attempt"),
}


def test_suspension_does_not_depend_on_the_error_text(table: Table) -> None:
    key = table.run(table.job())
    table.conn.execute("UPDATE runs SET suspension = 'pause', reason = 'handed_over', error = 'reworded'")
    assert table.read(key, "suspension") == "pause"


@pytest.mark.slow
@pytest.mark.parametrize("suspension", FORMS)
def test_suspension_is_stored_until_the_next_claim(table: Table, database_url: str, suspension: str) -> None:
    lease = Lease(key=(key := table.run(table.job())), attempt=1, token=uuid4())
    claimed = as_worker(database_url, leases.claim, [lease], owner="w", lease=HOUR)[key]
    outcome = AwaitCallback() if suspension == "callback" else suspended(Suspension(suspension), HOUR)
    as_worker(database_url, results.finish, [conclude(claimed, outcome)])
    assert table.read(key, STORED) == (suspension, *FORMS[suspension])
    table.conn.execute(set_status("queued"))
    assert as_worker(database_url, leases.claim, [lease], owner="w", lease=HOUR)
    assert table.read(key, STORED) == (None, "w", None, None)


@pytest.mark.parametrize(
    "change",
    [
        "status = 'succeeded'",
        "status = 'running'",
        "status = 'paused'",
        "finished_at = now()",
        "suspension = 'other'",
    ],
)
def test_constraints_refuse_an_inconsistent_state(table: Table, change: str) -> None:
    table.run(table.job())
    with pytest.raises(psycopg.errors.CheckViolation):
        table.conn.execute(f"UPDATE runs SET {change}")
