"""Reports of two copies of one Celery message."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from msgspec.structs import replace

from tocsin.model.delivery import AwaitedAttempt, Delivery, Progress, Verdict, decide_progress

NOW = datetime(2027, 1, 4, tzinfo=UTC)


def report(attempt, holder, state):
    progress = Progress(state=state, holder=holder, lease=timedelta(minutes=1), has_lease=False)
    return decide_progress(attempt, UUID(int=1), progress, NOW, timedelta(hours=1), None)


@pytest.mark.parametrize("state", ["received", "running"])
def test_late_heartbeat_of_a_discarded_copy_does_not_take_an_expired_attempt_over(state):
    attempt = report(AwaitedAttempt(delivery=Delivery()), "first", "starting")
    attempt = report(report(attempt, "second", "starting"), "first", "running")
    assert (attempt.delivery.holder, attempt.delivery.is_redelivered) == ("first", True)
    expired = replace(attempt, lease_end=NOW)
    assert report(expired, "second", state) is Verdict.DUPLICATE
    assert report(expired, "third", "starting").delivery.holder == "third"
