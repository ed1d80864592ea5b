"""An attempt that takes several claims starts once, and is counted as a retry only when it has failed."""

from __future__ import annotations

from uuid import uuid4

import pytest
from prometheus_client import REGISTRY

from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.observer import AttemptObserver


def first_attempt(elapsed=0.0):
    claimed = Claimed(
        lease=Lease(key=RunKey(uuid4(), 1), attempt=1, token=uuid4()), job_name="job", task={"workflow": {}},
        retry_policy={}, timeout=60, blocks_others=False, cancel_requested=False, lateness=8.0, elapsed=elapsed,
    )  # fmt: skip
    return Attempt(claimed=claimed, deadline=0, lease_end=0)


def sample(name, **labels):
    return REGISTRY.get_sample_value(name, labels) or 0


def test_late_start_is_observed_once() -> None:
    def starts():
        return sample("tocsin_run_start_delay_seconds_count", tier="default", limited="no")

    before = starts()
    for elapsed in (0.0, 60.0, 120.0):
        AttemptObserver().started(first_attempt(elapsed), "tocsin.default")
    assert starts() == before + 1


@pytest.mark.parametrize("ending", [Ending.RETRY, Ending.SLEEP, Ending.POLL, Ending.RESUME, Ending.PASS_ON])
def test_only_a_failed_attempt_is_a_retry(ending) -> None:
    def counts():
        return (
            sample("tocsin_run_retries_total", task="workflow", reason="other"),
            sample("tocsin_run_duration_seconds_count", task="workflow", result="retry"),
            sample("tocsin_run_duration_seconds_count", task="workflow", result="handed_over"),
        )

    attempt, before = first_attempt(), counts()
    attempt.result = Result(lease=attempt.claimed.lease, blocks_others=False, ending=ending)
    AttemptObserver().ended(attempt, RunStatus.SCHEDULED)
    growth = [new - old for new, old in zip(counts(), before, strict=True)]
    assert growth == ([1, 1, 0] if ending is Ending.RETRY else [0, 0, 1])
