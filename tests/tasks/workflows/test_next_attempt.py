"""Decision about another attempt of a failed workflow, and its first event."""

from __future__ import annotations

from tests.platform.workflows.engine.test_identity import started
from tests.support.attempt import SCHEDULED_AT, attempt
from tocsin.store.workflows.workflow_tasks import WorkflowTask
from tocsin.workflows.history.events import Event, Kind
from tocsin_tasks.earlier_releases import cancellations_before_retry
from tocsin_tasks.workflows.limits import begin_again, with_retry

CLAIMED = attempt({"workflow": {"name": "shop.order", "limits": ["maxAttempts"]}})
CANCEL = Event(kind=Kind.CANCEL, at=SCHEDULED_AT)
FAILED = Event(kind=Kind.FAILED, at=SCHEDULED_AT, data={"error": "KeyError"})


def test_cancellation_behind_the_failure_prevents_the_retry() -> None:
    for unread, is_retried in (((), True), ((CANCEL,), False)):
        task = with_retry(WorkflowTask(history=0, events=(FAILED,), unread=unread), CLAIMED, started()[0])
        assert ("retryAt" in task.events[-1].data) == is_retried


def test_planned_retry_keeps_the_cancellation_unlike_a_manual_one() -> None:
    planned = with_retry(WorkflowTask(history=0, events=(FAILED,)), CLAIMED, started()[0]).events
    assert cancellations_before_retry([CANCEL, *planned]) == [CANCEL]
    assert cancellations_before_retry([CANCEL, FAILED]) == []


def test_numbers_continue_after_a_chapter_without_requests() -> None:
    first = Event(kind=Kind.CONTINUED, at=SCHEDULED_AT, data={"after": 7, "chapter": 2})
    assert begin_again([first, FAILED], CLAIMED).data["after"] == 7
