"""Lower bound of a repeated scan for due rows, so that it does not read the dead rows that an old snapshot keeps.

Without such a snapshot every scan is complete. With one, a scan begins shortly before the previous one has ended, and
complete scans become rarer as they become more expensive. Pure.

Weakness: a row that is written with a time more than MARGIN in the past then waits for the next complete scan.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from tocsin.store.shards.snapshots import Snapshot
from tocsin.store.triggers.partitions import ALL_TIME

OLD_SNAPSHOT = 500  # transactions
MARGIN = timedelta(seconds=5)
# Longest time between two complete scans, which is otherwise a quarter of the snapshot's age.
MAX_INTERVAL = timedelta(seconds=60)


class ScanCursor:
    """Cursor of one scan; `since` is not later than any row that the scan has found."""

    def __init__(self) -> None:
        self.since = self._now = self._complete_at = ALL_TIME
        self._held_since: datetime | None = None

    def observe(self, snapshot: Snapshot) -> None:
        """Note the oldest snapshot, and the database's time."""
        self._now = snapshot.read_at
        self._held_since = (self._held_since or self._now) if snapshot.transactions >= OLD_SNAPSHOT else None

    def reset(self) -> None:
        """Make the next scan a complete one."""
        self.since = ALL_TIME

    def begin(self) -> datetime:
        """Return the lower bound for a scan that begins now."""
        interval = min((self._now - (self._held_since or self._now)) / 4, MAX_INTERVAL)
        if not timedelta(0) <= self._now - self._complete_at < interval:  # negative: the clock was set back
            self.since, self._complete_at = ALL_TIME, self._now
        return self.since

    def end(self, oldest: datetime | None) -> None:
        """Advance after a scan; `oldest` is the time of the oldest row that it has found."""
        if self._held_since is not None:
            self.since = min(self._now, oldest or self._now) - MARGIN
