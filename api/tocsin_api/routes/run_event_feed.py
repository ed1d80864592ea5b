"""State changes of runs, read once a second for each team and shared by all event streams of the process.

A stream asks for the changes after its position. The first one that asks when the feed is a second old reads the next
changes of the whole team; the others get what has been read and filter it in memory. Positions from before the feed,
of clients that reconnect, are served by a query of their own.

Reading a whole team costs a probe for each of its jobs. If that is slow, streams share a reader only with streams of
the same filter.
"""

from __future__ import annotations

import fnmatch
import re
import threading
from collections.abc import Callable
from datetime import datetime
from functools import lru_cache
from typing import NamedTuple

from tocsin import clock
from tocsin.clock import EPOCH
from tocsin.store.jobs.listing import JobFilter, ignores_case
from tocsin.store.runs.search import ChangedRun

READ_SECONDS = 1.0
IDLE_SECONDS = 10.0  # without a stream, after which the feed starts anew instead of reading unwatched events
SLOW_SECONDS = 0.5  # after which filtered streams get feeds of their own, whose queries read fewer jobs
MAX_CHANGES = 5000  # changes
MAX_FEEDS = 1000


class Span(NamedTuple):
    """Changes of a period in chronological order. `complete`: whether none had to be left out."""

    changes: list[ChangedRun]
    complete: bool


Read = Callable[[datetime, datetime], Span]


class State(NamedTuple):
    """Latest changes in chronological order, complete from `start` to `end` by the database's clock."""

    changes: tuple[ChangedRun, ...] = ()
    start: datetime = EPOCH
    end: datetime = EPOCH


class Feed:
    """Latest changes of the runs that match a filter."""

    def __init__(self) -> None:
        self._reading = threading.Lock()
        self._read_at = float("-inf")
        self.state = State()  # replaced as a whole, since streams read it without a lock
        self.slow = False  # whether the last read took long, as for teams with very many jobs

    def renew(self, complete_until: Callable[[], datetime | None], read: Read) -> None:
        """Read the next changes if the last ones are old and no other stream is reading."""
        began = clock.monotonic()
        if began - self._read_at < READ_SECONDS or not self._reading.acquire(blocking=False):
            return
        try:
            if began - self._read_at > IDLE_SECONDS:
                self.state = State()
            if (end := complete_until()) is not None and end > self.state.end:
                is_new = self.state.end == EPOCH
                self.state = State((), end, end) if is_new else self._next(end, read(self.state.end, end))
            self._read_at = clock.monotonic()
        finally:
            self.slow = clock.monotonic() - began > SLOW_SECONDS
            self._reading.release()

    def _next(self, end: datetime, span: Span) -> State:
        changes = (*self.state.changes, *span.changes)
        start = self.state.start
        if not span.complete:
            return State((), end, end)
        if len(changes) > MAX_CHANGES:
            start = changes[-MAX_CHANGES - 1].at
            changes = changes[-MAX_CHANGES:]
        return State(changes, start, end)


@lru_cache(maxsize=MAX_FEEDS)
def feed_of(database_url: str, key: str) -> Feed:
    """Return the feed of a team, or of a filter."""
    return Feed()


def matching(state: State, position: datetime, job_filter: JobFilter) -> list[ChangedRun]:
    """Return the changes after a position that match the filter of a stream."""
    matches = _matcher(job_filter)
    return [change for change in state.changes if change.at > position and matches(change)]


def _matcher(job_filter: JobFilter) -> Callable[[ChangedRun], bool]:
    """Return the check of the filters that event streams have: name, owner, kinds and labels."""
    name = None
    if job_filter.name is not None:
        # fnmatch does not backtrack over earlier stars; its other wildcards are made literal.
        pattern = fnmatch.translate(re.sub(r"[?\[]", r"[\g<0>]", job_filter.name))
        name = re.compile(pattern, re.IGNORECASE if ignores_case(job_filter.name) else 0)

    def matches(change: ChangedRun) -> bool:
        job = change.run.row
        return (
            (name is None or name.fullmatch(job.job_name) is not None)
            and job_filter.owner in (None, job.job_owner)
            and (not job_filter.kinds or job.job_task_kind in job_filter.kinds)
            and job_filter.labels.items() <= job.job_labels.items()
        )

    return matches
