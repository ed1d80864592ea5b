"""An attempt as a runner gets it, without a database."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

from tocsin.clock import monotonic, to_micros
from tocsin.ids import RunKey, new_job_id
from tocsin.store.attempts.records import Claimed, Lease
from tocsin_tasks.execution.attempts import Attempt

SCHEDULED_AT = datetime(2026, 3, 1, 12, 0, 0, 250_000, tzinfo=UTC)


def begun(claimed: Claimed) -> Attempt:
    """The claimed attempt in progress, with its timeout from now on."""
    end = monotonic() + claimed.timeout
    return Attempt(claimed=claimed, deadline=end, lease_end=end)


def attempt(task: dict[str, Any], *, timeout: float = 10.0, number: int = 2) -> Claimed:
    """Attempt `number` of a run of the job `nightly` at SCHEDULED_AT."""
    key = RunKey(new_job_id("default", "nightly", SCHEDULED_AT), to_micros(SCHEDULED_AT))
    return Claimed(
        lease=Lease(key=key, attempt=number, token=uuid4()),
        job_name="nightly",
        task=task,
        task_text=json.dumps(task),
        retry_policy={},
        timeout=timeout,
        blocks_others=False,
        cancel_requested=False,
        lateness=0.0,
    )
