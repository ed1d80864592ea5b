"""Limits for the day partitions that a statement reads.

PostgreSQL plans and locks each partition, with all its indexes, that no constant in the statement excludes. A join or
a subquery excludes none, and neither does a parameter of a generic plan. So every statement on a table with days does
one of three things:

- It has the keys of its runs: `ON_DAYS(column)` in its text is replaced by `Days.bind`.
- It searches live runs: it reads the view `live_runs` (`schema/live_runs.py`).
- It searches the history: `scan` executes it for a few days at a time.

A comparison of `scheduled_at` with one parameter also suffices, in a session with custom plans.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime, timedelta
from functools import lru_cache, reduce
from operator import or_
from typing import Any, NamedTuple

from psycopg import Connection
from psycopg.pq import TransactionStatus

from tocsin import clock
from tocsin.clock import from_micros, to_micros
from tocsin.ids import RunKey

MAX_DAYS = 16  # in one statement; a day of `runs` takes about a dozen locks
# A workflow's activities and children have the microseconds after its own time, which may be in the next day.
CHILDREN_SPAN = timedelta(hours=1)
_RECENT_DAYS = 2  # before today, in the first statement of a scan
_DAY_US = 86_400_000_000
_FIRST_DAY, _END_DAY = -719_161, 2_932_895  # nearly the range of `datetime`
_MARKER = re.compile(r"ON_DAYS\(([\w.]+)\)")
# Without statistics, as just after midnight, PostgreSQL expects a range to match 0.5 % of a day's rows, and would
# compare all of them with each key. This alternative matches no row and no partition, but is estimated at a third.
_NEVER = r"\1 < timestamptz '-infinity'"
# System catalogs. Cost: one row for each day.
_EXISTING = """
SELECT to_date(right(c.relname, 8), 'YYYYMMDD') - date '1970-01-01'
FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = 'runs'::regclass
"""


def _number(time: datetime) -> int:
    return to_micros(time) // _DAY_US


class Days(NamedTuple):
    """Set of UTC days, as sorted ranges of their numbers since 1970. The end of a range is not part of it."""

    ranges: tuple[tuple[int, int], ...]

    @classmethod
    def of(cls, times: Iterable[datetime]) -> Days:
        """Return the days of these scheduled times."""
        return _merged(frozenset((day, day + 1) for day in map(_number, times)))

    @classmethod
    def of_keys(cls, keys: Iterable[RunKey]) -> Days:
        """Return the days of these runs."""
        return _merged(frozenset((day, day + 1) for day in {key.scheduled_us // _DAY_US for key in keys}))

    @classmethod
    def with_children(cls, workflows: Iterable[RunKey]) -> Days:
        """Return the days of these workflows, their activities and their children."""
        span = CHILDREN_SPAN // timedelta(microseconds=1)
        times = (key.scheduled_us for key in workflows)
        return _merged(frozenset((time // _DAY_US, (time + span) // _DAY_US + 1) for time in times))

    @classmethod
    def between(cls, low: datetime | None, high: datetime | None) -> Days:
        """Return the days from that of `low` to that of `high`; None is no limit."""
        first = _FIRST_DAY if low is None else max(_number(low), _FIRST_DAY)
        end = _END_DAY if high is None else min(_number(high) + 1, _END_DAY)
        return cls(((first, end),) if first < end else ())

    def union(self, other: Days) -> Days:
        """Return the days of both sets."""
        return _merged(frozenset(self.ranges + other.ranges))

    def bind(self, statement: str) -> str:
        """Return the statement with a condition for these days in the place of each `ON_DAYS(column)`.

        The days are literals, so that they also limit a generic plan. The text changes only once a day.
        """
        return _bound(self, statement)

    def clause(self, column: Any) -> Any:
        """Return the condition for a column of SQLAlchemy."""
        parts = [(column >= first) & (column < end) for first, end in self._times()]
        return reduce(or_, parts) if parts else column.in_(())

    def _times(self) -> list[tuple[datetime, datetime]]:
        return [(from_micros(first * _DAY_US), from_micros(end * _DAY_US)) for first, end in self.ranges]


@lru_cache(256)
def _merged(ranges: frozenset[tuple[int, int]]) -> Days:
    merged: list[tuple[int, int]] = []
    for first, end in sorted(ranges):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((first, end))
    return Days(tuple(merged))


@lru_cache(256)
def _bound(days: Days, statement: str) -> str:
    parts = [
        rf"\1 >= timestamptz '{first.date()} UTC' AND \1 < timestamptz '{end.date()} UTC'"
        for first, end in days._times()
    ]
    return _MARKER.sub(f"({' OR '.join([*parts, _NEVER]) if parts else 'false'})", statement)


def groups[T](
    items: Sequence[T], key_of: Callable[[T], RunKey], max_days: int = MAX_DAYS
) -> list[Sequence[T]]:
    """Split items into groups whose runs are on at most `max_days` days, the newest days first."""
    days = [key_of(item).scheduled_us // _DAY_US for item in items]
    distinct = sorted(set(days), reverse=True)
    if len(distinct) <= max_days:
        return [items] if items else []
    positions = {day: index // max_days for index, day in enumerate(distinct)}
    grouped: list[list[T]] = [[] for _ in range(0, len(distinct), max_days)]
    for item, day in zip(items, days, strict=True):
        grouped[positions[day]].append(item)
    return list(grouped)


def read_in_groups[T, Row](
    conn: Connection[Any],
    items: Sequence[T],
    key_of: Callable[[T], RunKey],
    read: Callable[[Sequence[T]], Iterable[Row]],
    max_days: int = MAX_DAYS,
) -> list[Row]:
    """Return the rows that `read` returns for each of the `groups`. `read` must not write or lock rows."""
    rows: list[Row] = []
    for index, group in enumerate(groups(items, key_of, max_days)):
        with _releasing_locks(conn) if index else nullcontext():
            rows += read(group)
    return rows


def scan[Row](
    conn: Connection[Any],
    read: Callable[[Days], Iterable[Row]],
    *,
    low: datetime | None = None,
    high: datetime | None = None,
    oldest_first: bool = False,
) -> Iterator[Row]:
    """Yield the rows that `read` returns for the days from `low` to `high`, at most MAX_DAYS past days at a time.

    The newest days are read first, and the next ones only when the caller asks for more rows. `read` gets whole days,
    so it must compare the times itself. It must not write or lock rows.
    """
    for first, end in Days.between(low, high).ranges:
        # This process's clock only decides how the days are split.
        today = _number(clock.now())
        split = first if min(end, today + 1) - first <= MAX_DAYS else min(end, today - _RECENT_DAYS)
        if split < end and not oldest_first:
            yield from list(read(Days(((split, end),))))
        for days in _windows(conn, first, split, oldest_first):
            with _releasing_locks(conn):
                rows = list(read(days))
            yield from rows
        if split < end and oldest_first:
            yield from list(read(Days(((split, end),))))


def all_windows(conn: Connection[Any]) -> list[Days]:
    """Return ranges of at most MAX_DAYS days that contain every existing day, for work that writes."""
    return _windows(conn, _FIRST_DAY, _END_DAY, oldest_first=True)


def _windows(conn: Connection[Any], first: int, end: int, oldest_first: bool) -> list[Days]:
    """Return ranges of at most MAX_DAYS days that contain all existing days from `first` to before `end`."""
    if first >= end:
        return []
    ranges: list[tuple[int, int]] = []
    for day in sorted((day for (day,) in conn.execute(_EXISTING) if first <= day < end), reverse=True):
        if not ranges or day < ranges[-1][0]:
            ranges.append((max(first, day + 1 - MAX_DAYS), day + 1))
    return [Days((days,)) for days in (reversed(ranges) if oldest_first else ranges)]


def _releasing_locks(conn: Connection[Any]) -> AbstractContextManager[Any]:
    """Release the locks of the block's statements at its end, which only a rollback does within a transaction."""
    is_alone = conn.autocommit and conn.info.transaction_status == TransactionStatus.IDLE
    return nullcontext() if is_alone else conn.transaction(force_rollback=True)
