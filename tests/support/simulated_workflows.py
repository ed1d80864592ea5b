"""Workflows whose decisions and results a test writes, with a node and a worker that need no process."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

from tests.api.teams import start_workflow
from tests.platform.store.calls import as_worker
from tests.support.node_and_worker import World
from tocsin.ids import RunKey, own_run, parse_run_id
from tocsin.model.status import Reason
from tocsin.store.attempts import leases, results
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin.store.workflows.workflow_tasks import ChildRun, WorkflowTask
from tocsin.workflows.history.events import Event, Kind

HOUR = timedelta(hours=1)
OF_RUN = "job_id = %s AND scheduled_at = %s"


def activity(**fields: Any) -> dict[str, Any]:
    """Return the definition of an activity."""
    return {"task": {"activity": {"name": "shop.charge"}}, "timeoutSec": 3600, **fields}


def child(**fields: Any) -> dict[str, Any]:
    """Return the definition of a child workflow."""
    return {"task": {"workflow": {"name": "shop.ship"}}, "timeoutSec": 3600, **fields}


def key_from(run_id: str) -> RunKey:
    key = parse_run_id(run_id)
    assert key is not None
    return key


class Workflows(World):
    """World in which the test plays the code of workflows and activities."""

    def start(self, workflow_id: str, **fields: Any) -> RunKey:
        return key_from(start_workflow(self.api, workflow_id, **fields))

    def read(self, key: RunKey, columns: str) -> tuple[Any, ...]:
        return self.api.rows(f"SELECT {columns} FROM runs WHERE {OF_RUN}", key.job_id, key.scheduled_at)[0]

    def attempt(self, key: RunKey, ending: Ending, **fields: Any) -> None:
        """Send the due runs, claim this one, and end its attempt."""
        self.fire()
        self.end(self.claim(key), ending, **fields)

    def claim(self, key: RunKey) -> Lease:
        """Claim a run that has been sent."""
        lease = Lease(key=key, attempt=self.read(key, "attempt")[0], token=uuid4())
        claimed: Claimed = as_worker(self.api.url, leases.claim, [lease], owner="w-1", lease=HOUR)[key]
        return claimed.lease

    def end(self, lease: Lease, ending: Ending, **fields: Any) -> None:
        result = Result(lease=lease, blocks_others=False, ending=ending, **fields)
        assert as_worker(self.api.url, results.finish, [result])

    def request(self, key: RunKey, *definitions: dict[str, Any], first: int = 1) -> list[RunKey]:
        """Let a workflow begin and request activities and children, numbered from `first`; send them."""
        runs = [ChildRun(seq=seq, definition=fields) for seq, fields in enumerate(definitions, start=first)]
        events = (Event(kind=Kind.STARTED, at=datetime.now(UTC)),) if first == 1 else ()
        task = WorkflowTask(history=int(first > 1), events=events, child_runs=tuple(runs))
        self.attempt(key, Ending.SLEEP, workflow_task=task)
        self.fire()
        return [own_run(key, run.seq) for run in runs]

    def back_off(self, key: RunKey) -> None:
        """Fail the attempt of an activity; the next one is due in an hour."""
        self.attempt(key, Ending.RETRY, reason=Reason.RAISED, error="provider is down", delay=HOUR)

    def keep_failing(self, key: RunKey, error: str = "ConnectionError: provider is down") -> None:
        """Fail three attempts of an activity, which makes its workflow stuck."""
        for delay in (0 * HOUR, 0 * HOUR, HOUR):
            self.attempt(key, Ending.RETRY, reason=Reason.RAISED, error=error, delay=delay)

    def pass_on(self, key: RunKey) -> None:
        """Return a run as workers do that have lacked its code for an hour; the next one gets it in an hour."""
        self.attempt(key, Ending.PASS_ON, reason=Reason.RESUMED, error="its code is unknown", delay=HOUR)
        self.db.execute(
            f"UPDATE runs SET attempt_started_at = now() - interval '1 hour' WHERE {OF_RUN}".encode(),
            (key.job_id, key.scheduled_at),
        )

    def fail(self, key: RunKey) -> None:
        self.attempt(key, Ending.FAILED, reason=Reason.RAISED, error="no stock")
