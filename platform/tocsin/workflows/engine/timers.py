"""Timers of one workflow, ordered by their times."""

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

from tocsin.workflows.history.events import MAX_STORED_NAMES


@dataclass(slots=True)
class _Timer:
    at: datetime
    duration: timedelta
    handle: asyncio.TimerHandle


class Timers:
    """Pending timers by their numbers. Finding the earliest costs no more than the changes since the last search."""

    def __init__(self) -> None:
        self._timers: dict[int, _Timer] = {}
        self._seqs: dict[int, int] = {}  # by the identity of the handle
        self._heap: list[tuple[datetime, int]] = []  # also has removed and moved timers
        self.cancelled: deque[tuple[int, float]] = deque(maxlen=MAX_STORED_NAMES)  # numbers and Unix times

    def __bool__(self) -> bool:
        return bool(self._timers)

    def __contains__(self, seq: int) -> bool:
        return seq in self._timers

    def __iter__(self) -> Iterator[int]:
        return iter(self._timers)

    def add(self, seq: int, at: datetime, duration: timedelta, handle: asyncio.TimerHandle) -> None:
        """Add a timer."""
        self._timers[seq], self._seqs[id(handle)] = _Timer(at, duration, handle), seq
        heapq.heappush(self._heap, (at, seq))

    def move(self, seq: int, at: datetime) -> None:
        """Change the time of a timer, if it is pending."""
        if (timer := self._timers.get(seq)) is not None and timer.at != at:
            timer.at = at
            heapq.heappush(self._heap, (at, seq))

    def move_all(self, times: Mapping[str, str]) -> None:
        """Change the times of timers. Numbers and times are text, as in a history."""
        for seq, at in times.items():
            self.move(int(seq), datetime.fromisoformat(at))

    def cancel(self, handle: asyncio.TimerHandle, now: float) -> None:
        """Remove the timer of this handle."""
        seq = self._seqs.pop(id(handle), 0)
        if self._timers.pop(seq, None) is not None:
            self.cancelled.append((seq, now))

    def pop(self, seq: int) -> asyncio.TimerHandle | None:
        """Remove a timer and return its handle; None if it is not pending."""
        timer = self._timers.pop(seq, None)
        if timer is None:
            return None
        self._seqs.pop(id(timer.handle), None)
        return timer.handle

    @property
    def earliest(self) -> datetime | None:
        """Time of the next timer."""
        while self._heap and not self._is_current(*self._heap[0]):
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def due(self, now: datetime) -> list[int]:
        """Return the numbers of the expired timers, the earliest first."""
        if not self._heap:
            return []
        expired = []
        while (at := self.earliest) is not None and at <= now:
            expired.append(heapq.heappop(self._heap))
        for entry in expired:
            heapq.heappush(self._heap, entry)
        return [seq for _, seq in expired]

    def restarted(self, now: datetime, seqs: set[int], *, limits: bool) -> dict[str, str]:
        """Return the times of these timers if they began now, and with `limits` those of all time limits."""
        return {
            str(seq): (now + timer.duration).isoformat()
            for seq, timer in self._timers.items()
            if seq in seqs or (limits and is_limit(timer.handle))
        }

    def _is_current(self, at: datetime, seq: int) -> bool:
        return seq in self._timers and self._timers[seq].at == at


# Callbacks of `asyncio.timeout`, `wait`, `wait_for` and `as_completed`, and of the limits of anyio and activities.
_LIMITS = frozenset(
    {"_on_timeout", "_timeout", "_release_waiter", "_handle_timeout", "_drop_unstarted", "_end_late"}
)


def is_limit(handle: asyncio.TimerHandle) -> bool:
    """Return whether a timer limits a wait, unlike that of a `sleep`."""
    return getattr(handle._callback, "__name__", "") in _LIMITS  # type: ignore[attr-defined]
