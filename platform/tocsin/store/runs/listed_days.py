"""Searches in `runs` that read only the days of the runs in a table without days: `dead_runs` or `old_live_runs`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any

from sqlalchemy import Connection, func, select, text

from tocsin.store.shards.day_ranges import MAX_DAYS, Days
from tocsin.store.shards.transactions import driver


def day_groups(conn: Connection, table: Any, *criteria: Any) -> list[Days]:
    """Return the days of the matching rows in groups of at most MAX_DAYS, newest first. Cost: these rows."""
    # `date_trunc` would look up its time zone for each row.
    day = func.date_bin(text("interval '1 day'"), table.c.scheduled_at, text("timestamptz 'epoch'"))
    days = sorted(conn.scalars(select(day).where(*criteria).distinct()), reverse=True)
    return [Days.of(days[first : first + MAX_DAYS]) for first in range(0, len(days), MAX_DAYS)]


def read_each[T](
    conn: Connection, groups: Sequence[Days], read: Callable[[Days], Iterable[T]]
) -> Iterator[T]:
    """Yield the rows that `read` returns for each group, as `day_ranges.scan` does for its days."""
    for days in groups:
        # Only a rollback releases locks within a transaction.
        with driver(conn).transaction(force_rollback=True) if len(groups) > 1 else nullcontext():
            rows = list(read(days))
        yield from rows
