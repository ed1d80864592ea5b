"""Metrics that all roles have in common: version and role, and the runs that the process has ended.

A run is ended by a worker, by the reaper of a node, or by the API (a callback, a cancel); each counts the runs that
it has ended itself, so the sum over all processes matches the store. docs/operation/monitoring.md lists all metrics.

Labels have few values: no job, run, host or free text. Kinds of task that this program does not know are `other`.
"""

from __future__ import annotations

from functools import cache
from importlib.metadata import version

from prometheus_client import Counter, Gauge, Histogram, disable_created_metrics

from tocsin.model.status import RunStatus
from tocsin.model.tasks.task import KINDS

RESULTS = {
    RunStatus.SUCCEEDED: "success",
    RunStatus.FAILED: "failure",
    RunStatus.CANCELLED: "cancellation",
    RunStatus.SKIPPED: "skip",
}

_BUILD = Gauge(
    "tocsin_build_info",
    "1; the version of this process and its role.",
    ["version", "role"],
    multiprocess_mode="max",
)
_RUNS = Counter("tocsin_runs", "Runs that this process ended.", ["team", "task", "result"])
# Nodes fire triggers, and so do workers for the runs that they have prepared.
LAG_BUCKETS = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60, 300)
FIRING_OUTCOMES = ("dispatched", "waiting", "skipped_overlap", "missed_window", "excluded")
FIRES = Counter("tocsin_schedule_fires", "Triggers that fired, by outcome.", ["outcome"])
for _outcome in FIRING_OUTCOMES:
    FIRES.labels(outcome=_outcome)  # starts at 0: otherwise increase() would miss the first event
FIRING_LAG = Histogram(
    "tocsin_schedule_lag_seconds",
    "Time from the scheduled time to the commit that fired the run.",
    buckets=LAG_BUCKETS,
)


def announce(role: str) -> None:
    """Publish the role of this process: `beat`, `worker` or `api`."""
    disable_created_metrics()  # type: ignore[no-untyped-call]  # omits the creation time of each counter, which would be another series
    _BUILD.labels(version=version("tocsin"), role=role).set(1)


def kind_label(kind: str) -> str:
    """Return the kind of a task as a label."""
    return kind if kind in KINDS else "other"


def run_ended(team: str, kind: str, status: RunStatus | str) -> None:
    """Count the end of a team's run."""
    _counters(team, kind_label(kind))[status].inc()


@cache
def _counters(team: str, kind: str) -> dict[str, Counter]:
    """Return the counters of a team's runs. All results start at 0, so that the first failure is an increase."""
    return {status: _RUNS.labels(team=team, task=kind, result=result) for status, result in RESULTS.items()}
