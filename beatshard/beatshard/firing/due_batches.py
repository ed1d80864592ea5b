"""Choose what a shard fires next: triggers on time immediately, late ones at the recovery rate.

Pure; times are seconds on the node's monotonic clock. A partition is *late* when it has a trigger older than LATE_S
that was due before this node owned the partition, or before the loop resumed after a stall of more than LATE_S.
Triggers that only wait because more are due than can be fired, as at the top of an hour, do not count as late.

Late partitions have a queue of their own, so that after an outage, or after taking over from a node that was down for
long, they do not delay triggers that are on time. The oldest go first, TOGETHER partitions in a batch, each with an
equal share of the available tokens. If the oldest trigger keeps getting older for PATIENCE_S, the rate is too low for
the new work that arrives: it is doubled. It returns to normal when no partition is late.

Weakness: within a late partition, triggers on time wait behind late ones.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass

Entry = tuple[float, int, int]  # (due, partition, triggers)


class TimerWheel:
    """Heap of due times, with the partition and its number of triggers."""

    def __init__(self) -> None:
        self._heap: list[Entry] = []

    def __len__(self) -> int:
        return len(self._heap)

    def replace(self, entries: Iterable[Entry]) -> None:
        """Replace all entries."""
        self._heap = list(entries)
        heapq.heapify(self._heap)

    def add(self, due: float, partition: int, count: int = 1) -> None:
        heapq.heappush(self._heap, (due, partition, count))

    def next_due(self) -> float | None:
        """Return when the first entry is due; None when the wheel is empty."""
        return self._heap[0][0] if self._heap else None

    def pop_entries(self, now: float, limit: int) -> list[Entry]:
        """Remove and return due entries, the oldest first, until their triggers reach `limit`."""
        entries = []
        total = 0
        while self._heap and self._heap[0][0] <= now and total < limit:
            due, partition, count = heapq.heappop(self._heap)
            entries.append((due, partition, count))
            total += count
        return entries

    def pop_due(self, now: float, limit: int) -> dict[int, float]:
        """Remove due entries likewise; return when each of their partitions was last due."""
        return {partition: due for due, partition, _ in self.pop_entries(now, limit)}


class TokenBucket:
    """Bucket that starts with the tokens of one second."""

    def __init__(self, per_second: float) -> None:
        self._rate = per_second
        self._tokens = per_second
        self._refilled_at: float | None = None

    def set_rate(self, per_second: float) -> None:
        """Change the rate from now on."""
        self._rate = per_second

    def available(self, now: float) -> int:
        """Return the whole tokens available at `now` (seconds on a monotonic clock)."""
        if self._refilled_at is not None:
            self._tokens = min(self._rate, self._tokens + (now - self._refilled_at) * self._rate)
        self._refilled_at = now
        return int(self._tokens)

    def take(self, count: int) -> None:
        """Use tokens; taking more than available makes the next wait longer."""
        self._tokens -= count


LATE_S = 10.0  # seconds after which a trigger counts as part of a recovery
PATIENCE_S = 30.0
TOGETHER = 64  # late partitions in one transaction
_SHARE = 0.1  # share of a second's tokens to wait for, so that each transaction does enough work
_WAIT = 0.05  # seconds between two checks of the tokens
_MAX_DOUBLINGS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Pick:
    """Batch to fire: the partitions of `entries`, at most `limit` triggers of each."""

    entries: list[Entry]
    limit: int
    late: bool

    @property
    def due(self) -> dict[int, float]:
        """Return when each partition was last due."""
        return {partition: due for due, partition, _ in self.entries}


class DueBatches:
    """Queues of due partitions of one shard; used by the shard's thread only."""

    def __init__(self, recovery_rate: float) -> None:
        self._rate = recovery_rate
        self._wheel = TimerWheel()
        self._late: dict[int, tuple[float, int]] = {}  # partition → (oldest, triggers)
        self._bucket = TokenBucket(recovery_rate)
        self._doublings = 0
        self._oldest: tuple[float, float] | None = None  # (when judged, how old)
        self._since: dict[int, float] = {}  # partition → when this node got it
        self._flowing_since = float("-inf")
        self._picked_at = float("-inf")

    def own(self, partitions: Collection[int], now: float) -> None:
        """Set the partitions that this node owns; new ones count as owned since `now`."""
        self._since = {partition: self._since.get(partition, now) for partition in partitions}

    def replace(self, entries: Iterable[Entry], now: float) -> None:
        """Replace all entries by those that a look ahead has read."""
        entries_read = list(entries)
        late = {partition for due, partition, _ in entries_read if self._is_late(due, partition, now)}
        self._late = {}
        self._wheel.replace(entry for entry in entries_read if entry[1] not in late)
        for due, partition, count in entries_read:
            if partition in late:
                self._add_late(due, partition, count)
        self._judge(now)

    def add(self, due: float, partition: int, now: float, count: int = 1) -> None:
        """Add one more due entry."""
        if partition in self._late or self._is_late(due, partition, now):
            self._add_late(due, partition, count)
        else:
            self._wheel.add(due, partition, count)

    def wake_at(self, now: float) -> float | None:
        """Return when the next batch may be ready; None when nothing is pending."""
        due = self._wheel.next_due()
        late = now + _WAIT if self._late else None
        return due if late is None else late if due is None else min(due, late)

    def has_due(self, now: float) -> bool:
        """Return whether triggers that are on time wait to be fired."""
        due = self._wheel.next_due()
        return due is not None and due <= now

    def pick(self, now: float, batch: int, per_partition: int) -> Pick | None:
        """Remove and return the next batch of about `batch` triggers; None when nothing may be fired now."""
        self._notice_stall(now)
        entries = self._wheel.pop_entries(now, batch)
        if entries:
            return Pick(entries=entries, limit=per_partition, late=False)
        return self._pick_late(now, batch, per_partition)

    def budget(self, pick: Pick, now: float, batch: int) -> int:
        """Return how many scheduled times a batch may fire, including further missed times of its jobs."""
        return min(batch, self._bucket.available(now)) if pick.late else batch

    def spend(self, count: int) -> None:
        """Charge `count` fired late triggers to the recovery rate."""
        self._bucket.take(count)

    @property
    def recovery_rate(self) -> float:
        """Return the current limit of late triggers per second."""
        return float(self._rate * 2**self._doublings)

    def _notice_stall(self, now: float) -> None:
        stalled = now - self._picked_at > LATE_S
        self._picked_at = now
        if not stalled:
            return
        self._flowing_since = now
        for partition, due in self._wheel.pop_due(now, sys.maxsize).items():
            self.add(due, partition, now)  # the next look ahead corrects the count

    def _is_late(self, due: float, partition: int, now: float) -> bool:
        return now - due > LATE_S and due < max(self._flowing_since, self._since.get(partition, now))

    def _pick_late(self, now: float, batch: int, per_partition: int) -> Pick | None:
        if not self._late:
            return None
        total = sum(count for _, count in self._late.values())
        tokens = min(batch, self._bucket.available(now))
        if tokens < max(1.0, min(total, batch, self.recovery_rate * _SHARE)):
            return None
        oldest = heapq.nsmallest(min(TOGETHER, tokens), self._late, key=lambda p: self._late[p][0])
        limit = min(per_partition, max(1, tokens // len(oldest)))
        entries = []
        for partition in oldest:
            at, count = self._late.pop(partition)
            entries.append((at, partition, min(count, limit)))
            if count > limit:
                self._late[partition] = (at, count - limit)
        return Pick(entries=entries, limit=limit, late=True)

    def _add_late(self, due: float, partition: int, count: int) -> None:
        at, before = self._late.get(partition, (due, 0))
        self._late[partition] = (min(at, due), before + count)

    def _judge(self, now: float) -> None:
        """Double the rate while the oldest late trigger keeps getting older."""
        if not self._late:
            if self._doublings:
                self._doublings = 0
                self._bucket.set_rate(self._rate)
            self._oldest = None
            return
        age = now - min(due for due, _ in self._late.values())
        if self._oldest is None or age < self._oldest[1]:
            self._oldest = (now, age)
        elif now - self._oldest[0] >= PATIENCE_S:
            self._doublings = min(self._doublings + 1, _MAX_DOUBLINGS)
            self._bucket.set_rate(self.recovery_rate)
            self._oldest = (now, age)
