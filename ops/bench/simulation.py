"""Simulation of the start lateness in a cluster when many runs are due together. All functions are free of I/O.

A run passes through the stations in order: a node fires it, PostgreSQL commits it, RabbitMQ accepts the message, and a
worker claims and executes it, which involves PostgreSQL again. A station needs `cost` CPU seconds per run and has a
fixed number of processes, each of which uses at most one core. Stations on one host share its cores: a demand below an
equal share is met in full.

Time advances in steps, and runs are modelled as a continuous flow. The model ignores disks, networks, garbage
collection, slots, and a batch's wait for its last member. `FLOOR` represents the latency of an idle cluster.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

STEP = 0.01  # seconds
FLOOR = 0.03  # seconds from the scheduled time to the start of a single run on an idle cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Station:
    """Processing stage that needs `cost` CPU seconds per run and can use up to `processes` cores of `host`."""

    name: str
    cost: float
    processes: int
    host: str


def lateness(
    arrivals: Sequence[tuple[float, float]], stations: Sequence[Station], cores: Mapping[str, float]
) -> list[tuple[float, float]]:
    """Simulate arrivals of (scheduled time, runs); return (lateness in seconds, runs) in order of start."""
    due = deque(sorted(arrivals))
    waiting = [0.0] * len(stations)
    unstarted: deque[tuple[float, float]] = deque()
    distribution: list[tuple[float, float]] = []
    now = due[0][0]
    while due or unstarted:
        while due and due[0][0] <= now:
            waiting[0] += due[0][1]
            unstarted.append(due.popleft())
        finished_runs = _step(waiting, stations, cores)
        for number, amount in enumerate(finished_runs):
            waiting[number] -= amount
            if number + 1 < len(stations):
                waiting[number + 1] += amount
        now += STEP
        _start(unstarted, finished_runs[-1], now, distribution)
        if not unstarted and due:
            now = max(now, due[0][0])
    return distribution


def percentile(distribution: Sequence[tuple[float, float]], share: float) -> float:
    """Return a percentile of a lateness distribution, in seconds."""
    remaining = sum(amount for _, amount in distribution) * share
    for seconds, amount in sorted(distribution):
        remaining -= amount
        if remaining <= 1e-9:
            return seconds
    return 0.0


def fair(demands: Sequence[float], available: float) -> list[float]:
    """Allocate a resource with max-min fairness: meet each demand exactly, or grant at least an equal share."""
    allocations = [0.0] * len(demands)
    unmet = [number for number, demand in enumerate(demands) if demand > 0]
    while unmet and available > 1e-12:
        share = available / len(unmet)
        satisfiable = [number for number in unmet if demands[number] - allocations[number] <= share]
        for number in satisfiable or unmet:
            grant = min(share, demands[number] - allocations[number])
            allocations[number] += grant
            available -= grant
        if not satisfiable:
            break
        unmet = [number for number in unmet if number not in satisfiable]
    return allocations


def _step(waiting: list[float], stations: Sequence[Station], cores: Mapping[str, float]) -> list[float]:
    """Return the number of runs that each station finishes in one step."""
    finished_runs = [0.0] * len(stations)
    for host, core_count in cores.items():
        on_host = [number for number, station in enumerate(stations) if station.host == host]
        demands = [
            min(waiting[number] * stations[number].cost, stations[number].processes * STEP)
            for number in on_host
        ]
        for number, cpu_seconds in zip(on_host, fair(demands, core_count * STEP), strict=True):
            finished_runs[number] = min(waiting[number], cpu_seconds / stations[number].cost)
    return finished_runs


def _start(
    unstarted: deque[tuple[float, float]], amount: float, now: float, distribution: list[tuple[float, float]]
) -> None:
    while unstarted and amount > 1e-9:
        scheduled_at, count = unstarted.popleft()
        started = min(count, amount)
        amount -= started
        distribution.append((now - scheduled_at + FLOOR, started))
        if count - started > 1e-6:
            unstarted.appendleft((scheduled_at, count - started))
