"""Counters and histograms of a worker; a run costs three observations. See docs/operation/monitoring.md."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from prometheus_client import Counter, Histogram

from tocsin import clock
from tocsin.config.queues import parse_queue
from tocsin.model.status import FINAL, RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.attempts.records import Claimed, Ending
from tocsin.telemetry.metrics import RESULTS, kind_label, run_ended
from tocsin.workflows import registry

if TYPE_CHECKING:
    from tocsin_tasks.execution.attempts import Attempt

_WAITS = (0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60, 120, 300, 600, 1800)
# Fewer, because each function of a team has them.
_NAMED_DURATIONS = (0.1, 1, 10, 60, 600, 3600, 86_400, 604_800)
_DELAY = Histogram(
    "tocsin_run_start_delay_seconds",
    "Time from the moment a run may start to the start of its first attempt.",
    ["tier", "limited"],
    buckets=_WAITS,
)
_DURATION = Histogram(
    "tocsin_run_duration_seconds",
    "Time from the claim of an attempt to its end at this worker.",
    ["task", "result"],
    buckets=(0.01, *_WAITS, 7200, 43_200),
)
_ACTIVITY_DURATION = Histogram(
    "tocsin_activity_duration_seconds",
    "Time of an attempt of an activity, also of a local one.",
    ["activity", "result"],
    buckets=_NAMED_DURATIONS,
)
_WORKFLOW_DURATION = Histogram(
    "tocsin_workflow_duration_seconds",
    "Time from the start of a workflow to its end on this worker.",
    ["workflow", "result"],
    buckets=_NAMED_DURATIONS,
)
_RETRIES = Counter("tocsin_run_retries", "Failed attempts that are retried.", ["task", "reason"])
_RENEWALS = Counter("tocsin_lease_renewals", "Leases renewed or found lost by a heartbeat.", ["outcome"])


def started(queue: str, claimed: Claimed) -> None:
    """Observe the start of a run's first attempt."""
    _delays_of(queue, claimed.blocks_others).observe(claimed.start_delay)


@cache
def _delays_of(queue: str, blocks_others: bool) -> Any:
    return _DELAY.labels(tier=parse_queue(queue)[0], limited="yes" if blocks_others else "no")


def ended(attempt: Attempt, status: RunStatus | None) -> None:
    """Count an attempt whose result is stored; None: its lease was lost."""
    kind = kind_label(next(iter(attempt.claimed.task), ""))
    match status:
        case None:
            result = "lost"
        case RunStatus.SCHEDULED if attempt.result and attempt.result.ending is Ending.RETRY:
            result = "retry"
            _RETRIES.labels(task=kind, reason=attempt.result.reason or "other").inc()
        case _:
            result = RESULTS.get(status, "handed_over")
    if status in FINAL:
        run_ended(attempt.claimed.namespace, kind, status)
        # Only functions that this worker has, so that misspelled names add no series.
        if (name := attempt.claimed.task.get(WORKFLOW, {}).get("name")) in registry.workflows:
            seconds = attempt.claimed.elapsed + clock.monotonic() - attempt.claimed_at
            _named(_WORKFLOW_DURATION, name, result).observe(seconds)
    _durations_of(kind, result).observe(clock.monotonic() - attempt.claimed_at)


@cache
def _durations_of(kind: str, result: str) -> Any:
    return _DURATION.labels(task=kind, result=result)


def activity_ended(name: str, status: RunStatus, seconds: float) -> None:
    """Observe an attempt of an activity that this worker has."""
    _named(_ACTIVITY_DURATION, name, RESULTS[status]).observe(seconds)


@cache
def _named(histogram: Histogram, name: str, result: str) -> Any:
    return histogram.labels(name, result)


def renewed(alive: int, lost: int) -> None:
    """Count the leases that a heartbeat renewed, and those that it found lost."""
    _RENEWALS.labels(outcome="renewed").inc(alive)
    _RENEWALS.labels(outcome="lost").inc(lost)
