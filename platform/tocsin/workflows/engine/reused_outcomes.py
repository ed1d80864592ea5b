"""Outcomes of earlier calls that a repaired workflow has requested again, and has not received yet. Pure.

The code receives them in their original order. Concurrent tasks then count, draw UUIDs and fill lists as they did
before, and so make their further calls with the same arguments.
"""

from __future__ import annotations

import heapq
from itertools import count
from math import inf
from typing import Any

Outcome = dict[str, Any]


class ReusedOutcomes:
    """Queue of outcomes by the numbers of their requests. Those without an `order` come last, as they were added."""

    def __init__(self) -> None:
        self._outcomes: dict[int, Outcome] = {}
        self._heap: list[tuple[list[float], int, int]] = []
        self._arrivals = count()

    def __bool__(self) -> bool:
        return bool(self._outcomes)

    def add(self, seq: int, outcome: Outcome) -> None:
        """Add the outcome of a request."""
        self._outcomes[seq] = outcome
        heapq.heappush(self._heap, (outcome.get("order", [inf]), next(self._arrivals), seq))

    def discard(self, seq: int) -> None:
        """Remove the outcome of a request, if it has one."""
        self._outcomes.pop(seq, None)

    def pop(self) -> tuple[int, Outcome]:
        """Remove and return the first outcome with the number of its request."""
        while (seq := heapq.heappop(self._heap)[-1]) not in self._outcomes:
            pass
        return seq, self._outcomes.pop(seq)
