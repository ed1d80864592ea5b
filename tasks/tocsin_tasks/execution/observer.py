"""Observer of a worker's attempts: each start and end goes to the counters, metrics, task events and traces.

A trace contains an attempt with its claim, its call and the storing of its result. For a run that is
not sampled the node sends no spans; its attempt is then the first span of the trace.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from tocsin import clock
from tocsin.model.status import RunStatus
from tocsin.store.attempts.records import Ending
from tocsin.telemetry import traces
from tocsin.telemetry.spans import Span
from tocsin_tasks.execution import metrics
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.task_events import TaskEvents

logger = logging.getLogger(__name__)
_FAILURES = (Ending.FAILED, Ending.RETRY)


@dataclass(slots=True, kw_only=True)
class Counters:
    """Totals since the start of the process. Each field is written by one thread."""

    rejected: int = 0  # messages that could not be read
    received: int = 0
    claimed: int = 0
    not_claimed: int = 0  # another worker had the attempt, or it had ended
    requeued: int = 0  # messages returned because their shard could not be reached
    succeeded: int = 0
    failed: int = 0
    retried: int = 0
    awaiting_callback: int = 0
    cancelled: int = 0
    skipped: int = 0
    lost: int = 0  # attempts whose lease was lost; their results were discarded
    store_errors: int = 0


_COUNTERS = {
    RunStatus.SUCCEEDED: "succeeded",
    RunStatus.FAILED: "failed",
    RunStatus.CANCELLED: "cancelled",
    RunStatus.SKIPPED: "skipped",
    RunStatus.SCHEDULED: "retried",
    RunStatus.RUNNING: "awaiting_callback",
}


class AttemptObserver:
    """Observer used on the executor's loop. `events` are sent by the consumer's thread."""

    def __init__(self, counters: Counters | None = None) -> None:
        self.counters = counters or Counters()
        self.events = TaskEvents()

    def started(self, attempt: Attempt, queue: str) -> None:
        """Report an attempt that was claimed; `queue` is the source of its message."""
        self.events.began(attempt)
        claimed = attempt.claimed
        if claimed.is_first and not claimed.late_on_purpose:
            metrics.started(queue, claimed)

    def ended(self, attempt: Attempt, status: RunStatus | None) -> None:
        """Report an attempt whose result was stored; None if the database had no lease for it any more."""
        self._report(attempt, status)
        counter = _COUNTERS.get(status) if status else None
        if status is None and attempt.result is not None and attempt.result.ending is Ending.CALLBACK:
            counter = "awaiting_callback"  # its target has already called back
        if counter is None:
            logger.warning("result_discarded run_id=%s: the lease was lost", attempt.key)
            counter = "lost"
        setattr(self.counters, counter, getattr(self.counters, counter) + 1)

    def dropped(self, attempt: Attempt) -> None:
        """Report an attempt that has ended without a result to store."""
        self._report(attempt, None)
        self.counters.lost += 1

    def _report(self, attempt: Attempt, status: RunStatus | None) -> None:
        metrics.ended(attempt, status)
        self.events.ended(attempt, status)
        traces.record(attempt_spans, attempt, status)


def attempt_spans(attempt: Attempt, status: RunStatus | None) -> Iterator[Span]:
    """Yield the spans of an attempt whose result was stored, or whose lease was lost (None).

    Yields nothing if the attempt is neither sampled, slow nor failed.
    """
    lease = attempt.claimed.lease
    result = attempt.result
    trace = traces.trace_id(lease.key, lease.attempt)
    error = None
    if result is None or (status is None and result.ending is not Ending.CALLBACK):
        error = "lease_lost"
    elif result.ending in _FAILURES:
        error = str(result.reason)
    sampled = traces.is_sampled(trace)
    now = clock.monotonic()
    if not (sampled or error or traces.is_slow(now - attempt.claimed_at)):
        return
    ended = attempt.ended_at or now
    called = attempt.called_at or ended
    call = traces.call_span(lease.token)
    run_span = call ^ 1
    run_attributes = traces.about_run(lease.key, lease.attempt, attempt.claimed.job_name)

    def part(name: str, span: int, begin: float, end: float, **more: Any) -> Span:
        return Span(
            name=name,
            trace=trace,
            id=span,
            begin=clock.wall(begin),
            end=clock.wall(end),
            **{"parent": run_span, **more},
        )

    yield part(
        "run",
        run_span,
        attempt.claimed_at,
        now,
        parent=traces.published_span(trace) if sampled else None,
        kind="consumer",
        error=error,
        attributes=run_attributes | {"tocsin.status": str(status or "lost")},
    )
    yield part("claim", call ^ 2, attempt.claimed_at, called)
    if attempt.called_at is not None:
        name, attributes = _call(attempt)
        yield part(name, call, called, ended, kind="client", error=error, attributes=attributes)
    yield part("finish", call ^ 3, ended, now)


def _call(attempt: Attempt) -> tuple[str, dict[str, str | int]]:
    """Return name and attributes of the call.

    Only the URL's host is included, because the rest may contain secrets.
    """
    kind, task = next(iter(attempt.claimed.task.items()))
    if kind != "http":
        return kind, {}
    poll_url = attempt.claimed.poll_url
    method, url = ("GET", poll_url) if poll_url else (task.get("method", "POST"), task["url"])
    attributes = {"http.request.method": method, "server.address": urlsplit(url).hostname or ""}
    status = attempt.result.http_status if attempt.result else None
    return method, attributes | ({} if status is None else {"http.response.status_code": status})
