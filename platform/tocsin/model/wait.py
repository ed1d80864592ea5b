"""Causes for which a live run waits, as `tocsin run why`, the console and the metrics name them. Pure.

docs/internals/design.md lists the place that decides each wait. `store/runs/wait_state.py` finds the cause of a run.
"""

from __future__ import annotations

from enum import StrEnum


class WaitCode(StrEnum):
    """Cause of a present wait, in the order in which a run meets them."""

    SCHEDULED_LATER = "scheduled_later"
    BACKOFF = "backoff"
    POLLING = "polling"
    SLEEPING = "sleeping"
    PAUSED = "paused"
    MAINTENANCE = "maintenance"
    NOT_FIRED = "not_fired"
    UPSTREAM = "upstream"
    OVERLAP = "overlap"
    SHARED_LIMIT = "shared_limit"
    RATE = "rate"
    TEAM_LIMIT = "team_limit"
    BROKER_DOWN = "broker_down"
    NO_WORKER = "no_worker"
    WORKERS_FULL = "workers_full"
    QUEUED = "queued"


# The causes of *waiting* runs, which are due and have not begun their attempt. Each title completes "waits for".
WAIT_TITLES: dict[WaitCode, str] = {
    WaitCode.PAUSED: "Resume of the workflow",
    WaitCode.MAINTENANCE: "End of maintenance",
    WaitCode.NOT_FIRED: "Node",
    WaitCode.UPSTREAM: "Upstream job",
    WaitCode.OVERLAP: "Earlier run of the job",
    WaitCode.SHARED_LIMIT: "Concurrency limit",
    WaitCode.RATE: "Rate limit",
    WaitCode.TEAM_LIMIT: "Quota of the team",
    WaitCode.BROKER_DOWN: "Broker",
    WaitCode.NO_WORKER: "Missing worker",
    WaitCode.WORKERS_FULL: "Worker slot",
    WaitCode.QUEUED: "Delivery to a worker",
}
