"""Counters and histograms of a node; `collector` has its other metrics. See docs/operation/monitoring.md."""

from __future__ import annotations

from prometheus_client import Counter, Gauge, Histogram

from tocsin.clock import to_micros
from tocsin.store.attempts.reaping import ReapResult
from tocsin.store.triggers.firing import FiringResult
from tocsin.telemetry.metrics import FIRES, FIRING_LAG, FIRING_OUTCOMES, LAG_BUCKETS, run_ended

TAKEOVER = Histogram(
    "tocsin_partition_handover_seconds",
    "Time from the assignment of partitions to a node until it fires them.",
    buckets=(0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60),
)
_BREACHES = Counter("tocsin_breaches", "Scheduled times that missed a service level.", ["level"])
for _each in ("start", "succeed"):
    _BREACHES.labels(level=_each)
ROWS_REFUSED = Gauge(
    "tocsin_beat_rows_refused", "Enabled tasks of django-celery-beat that are not valid and do not run."
)
DELAYED_RECEIVED = Counter("tocsin_delayed_received", "Delayed Celery tasks that were stored.")
DELAYED_QUEUE_DEPTH = Gauge("tocsin_delayed_queue_depth", "Parked tasks that are still in the broker.")
DELAYED_LATENESS = Histogram(
    "tocsin_delayed_lateness_seconds",
    "Time from the due time of a delayed task to the claim that sent it.",
    buckets=LAG_BUCKETS,
)


def count_fired(result: FiringResult) -> None:
    """Count one firing transaction."""
    counts = (len(result.runs), result.waiting, result.skipped, result.gaps, result.excluded)
    for outcome, count in zip(FIRING_OUTCOMES, counts, strict=True):
        if count:
            FIRES.labels(outcome=outcome).inc(count)
    if result.fired_at is not None:
        now = to_micros(result.fired_at)
        for run in result.runs:
            if run.attempt == 1 and not run.late_on_purpose:
                FIRING_LAG.observe((now - run.scheduled_us) / 1e6)


def count_breaches(breached: dict[str, int]) -> None:
    """Count new breaches by level."""
    for level, count in breached.items():
        _BREACHES.labels(level=level).inc(count)


def count_reaped(result: ReapResult) -> None:
    """Count the runs that the reaper ended."""
    for run in result.ended:
        run_ended(*run)
