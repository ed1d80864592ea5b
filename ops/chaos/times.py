"""Pure rules for lateness, and for the delays and retries that a fault excuses.

A fault excuses only effects that it can cause, and for a limited time. REACH gives, for each kind, the seconds
after its end in which leases (3 s for nodes, 4 s for runs) and sessions expire and clients reconnect. A fault of
one database does not excuse a job whose partition is in another. A retry is excused only by a fault that can cost
the lease of the worker that held the attempt.

Limitation: the rules ignore which partitions a failed node owned and which queue held a message. Within its reach,
a dead node excuses a late run of any job.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from chaos.history import PARTITIONS, Arrival, Ended, Fault, History

LATE = 3.0  # seconds
BURST = 10.0  # seconds for jobs that are all due in one second: the machine is slow, and they queue
PATIENCE = 20.0  # seconds
# Seconds after its end in which a fault can still make a run late.
REACH = {
    "stop-beat": 2.0, "kill-beat": 6.0, "pause-beat": 6.0, "cut-beat": 5.0, "come-and-go": 6.0,
    "kill-worker": 6.0, "pause-worker": 6.0, "cut-worker": 6.0,
    "part-beat-postgres": 8.0, "part-beat-rabbitmq": 8.0, "part-beat-zookeeper": 8.0,
    "part-worker-postgres": 8.0, "part-worker-rabbitmq": 8.0,
    "lost-commit": 6.0, "slow-postgres": 6.0, "restart-postgres": 10.0, "wrong-clock": 6.0,
    "silent-postgres": 20.0, "isolation-level": 0.0, "connection-limit": 8.0,
    "kill-rabbitmq-leader": 10.0, "pause-rabbitmq-leader": 10.0, "memory-alarm": 8.0,
    "kill-zookeeper-leader": 8.0, "pause-zookeeper-leader": 8.0,
    "outage": 12.0, "blackout": 15.0, "hanging-target": 0.0, "none": 0.0,
}  # fmt: skip
# These faults can kill or pause a worker, or block its heartbeat. A dead node or broker costs no lease.
LOSES_LEASE = frozenset(
    {
        "kill-worker", "pause-worker", "cut-worker", "part-worker-postgres", "restart-postgres", "slow-postgres",
        "silent-postgres", "connection-limit", "lost-commit", "outage", "blackout",
    }
)  # fmt: skip
LEASE = 4.0  # seconds of a run's lease: an attempt lost in a fault is detected that much later
_LOST = {"lease_expired", "timeout"}  # end reasons caused by a fault rather than by the target


def lateness(history: History) -> tuple[list[float], list[float]]:
    """Return the seconds from scheduled time to first arrival, for scheduled runs far from faults and near them."""
    calm: list[float] = []
    near: list[float] = []
    for (job_id, scheduled_us), arrived_at in _first(history).items():
        due = scheduled_us / 1e6
        faults = concerning(history, job_id)
        (near if near_fault(faults, due, arrived_at) else calm).append(arrived_at - due)
    return sorted(calm), sorted(near)


def recovery(history: History) -> float | None:
    """Return the seconds from the end of the last fault to the last arrival delayed by more than LATE, or 0.

    Return None if no run was due after the reach of that fault, because there is then no evidence of recovery.
    """
    if not history.faults:
        return None
    last = max(history.faults, key=lambda fault: fault.end)
    first = _first(history)
    if not any(scheduled_us / 1e6 > last.end + REACH[last.kind] for _, scheduled_us in first):
        return None
    late = [
        arrived_at
        for (_, scheduled_us), arrived_at in first.items()
        if arrived_at - scheduled_us / 1e6 > LATE and arrived_at > last.end
    ]
    return max(late, default=last.end) - last.end


def concerning(history: History, job_id: str, *, uses_services: bool = False) -> list[Fault]:
    """Return the faults that can affect a job, excluding faults of databases without its partition.

    A hanging target affects no job of the workload, not even while it hangs.
    A node's services have one thread for all databases, which waits until a silent one is detected.
    """
    shard = (int(job_id[-3:] or "0", 16) % PARTITIONS) * history.shards // PARTITIONS
    return [
        fault
        for fault in history.faults
        if fault.kind != "hanging-target"
        if not re.fullmatch(r"pg\d+", fault.target)
        or fault.target == f"pg{shard}"
        or (uses_services and fault.kind == "silent-postgres")
    ]


def settled_at(faults: Iterable[Fault]) -> float:
    """Return the time at which the reach of all faults has ended."""
    return max((fault.end + REACH[fault.kind] for fault in faults), default=0.0)


def near_fault(faults: Iterable[Fault], since: float, until: float) -> bool:
    """Return whether a fault or its reach overlaps [since, until]."""
    return any(fault.start <= until and since <= fault.end + REACH[fault.kind] for fault in faults)


def outside(faults: Iterable[Fault], since: float, until: float, *, reach: bool) -> float:
    """Return the seconds of [since, until] outside all faults and, with `reach`, outside their reach."""
    seconds, position = 0.0, since
    for fault in sorted(faults, key=lambda f: f.start):
        seconds += max(0.0, min(fault.start, until) - position)
        position = max(position, min(fault.end + (REACH[fault.kind] if reach else 0.0), until))
    return seconds + max(0.0, until - position)


def unjustified(history: History, before: Arrival, after: Arrival, failures: int) -> str | None:
    """Return why the retries between two arrivals were unjustified, or None if they were justified."""
    for number in range(before.attempt, after.attempt):
        ended = history.attempts.get((before.job_id, before.scheduled_us, number))
        if ended is None:
            return f"attempt {number} has no recorded end"
        if number <= failures and ended.reason not in _LOST:
            continue
        if ended.reason not in _LOST:
            return f"attempt {number} ended with {ended.reason}, which the target did not answer"
        if not _lost(history, ended, before, after):
            return f"attempt {number} lost its lease ({ended.worker or 'no worker'}) without a fault that costs it"
    return None


def _lost(history: History, ended: Ended, before: Arrival, after: Arrival) -> bool:
    return any(
        fault.start <= after.at and before.at <= fault.end + LEASE and _hits(fault, ended.worker)
        for fault in concerning(history, before.job_id)
        if fault.kind in LOSES_LEASE
    )


def _hits(fault: Fault, worker: str) -> bool:
    """Return whether the fault hit this worker or a service that all workers need."""
    match = re.match(r"(?:worker|beat|api|guest)\d*", fault.target)
    return not match or not worker or match[0] == worker


def _first(history: History) -> dict[tuple[str, int], float]:
    # These jobs wait for other runs, not for tocsin.
    waiting_jobs = {job.job_id for job in history.jobs if job.kind in ("queue", "after")}
    scheduled = {
        (run.job_id, run.scheduled_us)
        for run in history.runs
        if run.origin == "schedule" and run.job_id not in waiting_jobs
    }
    first: dict[tuple[str, int], float] = {}
    for arrival in history.arrivals:
        if arrival.run in scheduled:
            first[arrival.run] = min(arrival.at, first.get(arrival.run, arrival.at))
    return first
