"""Load of an application that starts a workflow and waits for its result; the same for every system."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

CALLERS = 32
WARM_UP = 10  # calls that are not measured


def measure(call: Callable[[], object], seconds: float) -> dict[str, float]:
    """Return the median and p99 seconds of one call after the other, and the calls a second of CALLERS threads."""

    def repeat(until: float) -> list[float]:
        durations = []
        while (called_at := time.monotonic()) < until:
            call()
            durations.append(time.monotonic() - called_at)
        return durations

    for _ in range(WARM_UP):
        call()
    durations = sorted(repeat(time.monotonic() + seconds))
    began = time.monotonic()
    with ThreadPoolExecutor(CALLERS) as pool:
        calls = sum(map(len, pool.map(repeat, [began + seconds] * CALLERS)))
    return {
        "p50": durations[len(durations) // 2],
        "p99": durations[int(len(durations) * 0.99)],
        "rate": calls / (time.monotonic() - began),
    }
