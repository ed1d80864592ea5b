"""Rules for the beginning of a call: where it may be made, and which limits it must respect."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from tests.e2e.combined.backlogs.conditions import MINUTE, share
from tests.e2e.combined.backlogs.history import CATCH_UP_WINDOW, STEP, History, Run
from tests.e2e.combined.backlogs.targets import Call

WINDOW = MINUTE - 1  # a call can wait a second for its connection after its attempt has begun
PAUSE_IN_BACKLOG = 10 + STEP  # seconds between two runs of a job that catches up


def broken_rules(history: History, call: Call) -> Iterator[str]:
    """Yield the names of the rules that a call has broken, before any later operation is made."""
    run = history.runs[call.run_id]
    if history.workers[call.worker].pool != run.job.pool:
        yield "wrong_pool"
    if call.host != run.job.host:
        yield "wrong_host"
    if call.attempt == 1 and history.is_paused(run):
        yield "call_in_pause"
    if any(other.attempt == call.attempt or other.status == 200 for other in run.calls if other is not call):
        yield "double_call"
    yield from _exceeded_slots(history, call)
    yield from _exceeded_limits(history, call)
    if _is_stale(history, run):
        yield "stale_time"


def _exceeded_slots(history: History, call: Call) -> Iterator[str]:
    worker = history.workers[call.worker]
    calls = [other for other in (call, *call.concurrent) if other.worker == call.worker]
    # A message that was sent before an edit names the old host.
    at_host = [
        other for other in calls if other.host == call.host and history.runs[other.run_id].has_kept("host")
    ]
    for name, limit, counted in (("slots", worker.slots, calls), ("host", worker.per_host, at_host)):
        for rank in range(call.rank + 1) if limit else ():
            if sum(other.rank >= rank for other in counted) > share(limit, rank):
                yield f"{name}_reserve_used" if rank else f"{name}_exceeded"


def _exceeded_limits(history: History, call: Call) -> Iterator[str]:
    job = history.runs[call.run_id].job
    recent = [other for other in history.targets.calls if call.began - WINDOW < other.began <= call.began]
    if len(call.concurrent) >= history.quota.get("runsAtOnce", inf):
        yield "team_limit_exceeded"
    if call.attempt == 1 and sum(other.attempt == 1 for other in recent) > history.quota.get(
        "runsPerMinute", inf
    ):
        yield "team_rate_exceeded"

    def has_same_limit(other: Call) -> bool:
        """A run that has begun before an edit continues under the old limit."""
        is_related = other.version.limit == job.limit if job.limit else other.job == job.name
        is_current = other.attempt == 1 or history.runs[other.run_id].has_kept("concurrency")
        return is_related and is_current and other.version.concurrency == job.concurrency

    def follows_lost_worker(other: Call) -> bool:
        calls = history.runs[other.run_id].calls
        return any(earlier.attempt == other.attempt - 1 and earlier.status is None for earlier in calls)

    if has_same_limit(call):
        most = inf if job.concurrency.overlap == "allow" else job.concurrency.max or 1
        if sum(map(has_same_limit, call.concurrent)) >= most:
            yield "max_exceeded"
        starts = [other for other in recent if has_same_limit(other) and not follows_lost_worker(other)]
        if call in starts and len(starts) > (job.concurrency.per_minute or inf):
            yield "rate_exceeded"


def _is_stale(history: History, run: Run) -> bool:
    """Return whether the catch-up mode drops this run of a job with `skip`, because it waited behind a late one."""
    job = run.job

    def is_regular(other: Run) -> bool:
        is_unchanged = other.job.concurrency.overlap == "skip" and other.has_kept("concurrency", "paused")
        return other.job.name == job.name and other.origin != "backfill" and is_unchanged

    if job.catch_up == "all" or run.origin != "schedule" or not is_regular(run):
        return False
    for earlier in filter(is_regular, history.runs.values()):
        for first in earlier.calls[:1]:
            is_late = first.attempt == 1 and first.began > earlier.scheduled_at + CATCH_UP_WINDOW + STEP
            dropped_until = first.began - (job.every if job.catch_up == "latest" else 0)
            if (
                is_late
                and not _follows_own_job(history, first)
                and earlier.scheduled_at < run.scheduled_at < dropped_until - STEP
            ):
                return True
    return False


def _follows_own_job(history: History, call: Call) -> bool:
    """Return whether a call has waited for the end of its job's previous call, and hardly for a worker or permit."""
    return any(
        other.job == call.job
        and other.ended is not None
        and 0 <= call.began - other.ended <= PAUSE_IN_BACKLOG
        for other in history.targets.calls
        if other is not call
    )
