"""Rows and triggers in a move: copy them, delete them, create and drop the fence.

Rows pass through this process in COPY's text format, a few kilobytes at a time. Table locks are requested with a
short timeout and then again, because a waiting request blocks every writer of the table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import TypeVar

import psycopg
from psycopg import Connection
from psycopg.types.json import Jsonb
from sqlalchemy import Table

from tocsin.errors import TocsinError
from tocsin.store.moves import sql
from tocsin.store.schema import days
from tocsin.store.schema.lock_timeouts import locking_transaction
from tocsin.store.shards.connections import DirectConnection
from tocsin.store.shards.day_ranges import Days, all_windows
from tocsin.store.transitions import details

T = TypeVar("T")
CUT = timedelta(minutes=10)  # runs that ended longer ago cannot be changed by a transaction still in progress
BATCH = 5000  # rows deleted in one transaction
_LOCK_TRIES = 30
_FENCE = re.compile(r"fence_(\d+)_(\d+)(?:_delete)?")


class CopyError(TocsinError):
    """Rows in the target that differ from the source; the copy is not used."""

    code = "shard_move"


@dataclass(frozen=True, slots=True)
class Rows:
    """Partitions to copy, with source and target; `counts` is updated."""

    source: DirectConnection
    target: DirectConnection
    first: int
    last: int
    counts: dict[str, int]

    @property
    def range(self) -> dict[str, int]:
        return {"first": self.first, "last": self.last}


def copy_past(rows: Rows) -> str:
    """Copy the runs that ended a while ago and other old rows while writes continue; return the cut as SQL."""
    row = rows.source.execute("SELECT clock_timestamp() - %s", (CUT,)).fetchone()
    assert row is not None
    cut = f"'{row[0].isoformat()}'::timestamptz"
    _make_days(rows)
    for table in (table for table in sql.WHOLE if table.name in sql.APPENDED):
        with _writing(rows.target):
            _copy(rows, table, cut=cut, past=True)
    for window in all_windows(rows.source):
        for table in sql.HISTORY:
            with _writing(rows.target):
                _copy(rows, table, window, cut=cut, past=True)
    return cut


def copy_rest(rows: Rows, cut: str, grace: timedelta) -> None:
    """Copy all remaining rows: the history for a few days at a time, then the others. The range must be fenced."""
    _make_days(rows)
    windows = []
    for window in all_windows(rows.source):
        rows.source.execute(window.bind(sql.RECENT_RUNS).format(cut=cut, **rows.range).encode())
        if rows.source.execute("SELECT FROM recent LIMIT 1").rowcount:
            windows.append(window)
            with _writing(rows.target):
                _forget_changed(rows, window)
                for table in sql.HISTORY:
                    _copy(rows, table, window, cut=cut)
    with _writing(rows.target):
        _forget_expired_keys(rows)
        _copy_specs(rows)
        for table in sql.WHOLE:
            _copy(rows, table, cut=cut)
        rows.target.execute(sql.SETTLE_PARTITIONS, rows.range)
    for window in windows:
        with _writing(rows.target):
            rows.target.execute(window.bind(details.SETTLE_QUEUED), rows.range)
            rows.target.execute(window.bind(details.SETTLE_RUNNING), {**rows.range, "grace": grace})


@contextmanager
def _writing(conn: Connection) -> Iterator[None]:
    """Open a transaction that may write partitions which are fenced."""
    with conn.transaction():
        conn.execute(sql.BYPASS)
        yield


def _forget_changed(rows: Rows, window: Days) -> None:
    """Delete the target's rows that may have changed in the source since they were copied as past."""
    rows.target.execute(sql.EXPECT_RECENT)
    if _pipe(rows, sql.COPY_CHANGED, "COPY recent FROM STDIN"):
        rows.target.execute("ANALYZE recent")
        for table in sql.HISTORY:
            rows.counts[table.name] -= rows.target.execute(window.bind(sql.forget_recent(table))).rowcount


def _forget_expired_keys(rows: Rows) -> None:
    ((now,),) = rows.source.execute("SELECT clock_timestamp()").fetchall()
    expired = rows.target.execute(sql.FORGET_EXPIRED_KEYS, {**rows.range, "now": now})
    rows.counts["idempotency_keys"] -= expired.rowcount


def _copy(rows: Rows, table: Table, window: Days | None = None, *, cut: str, past: bool = False) -> None:
    copy_out = sql.copy_out(table, rows.first, rows.last, cut=cut, past=past)
    count = _pipe(rows, window.bind(copy_out) if window else copy_out, sql.copy_in(table))
    rows.counts[table.name] = rows.counts.get(table.name, 0) + count


def _pipe(rows: Rows, copy_out: str, copy_in: str) -> int:
    """Pass the rows of a COPY in the source to one in the target; return their number."""
    with rows.source.cursor() as reading, rows.target.cursor() as writing:
        with reading.copy(copy_out.encode()) as reader, writing.copy(copy_in.encode()) as writer:
            for data in reader:
                writer.write(data)
        if reading.rowcount != writing.rowcount:
            raise CopyError(
                f"{reading.rowcount} rows of {copy_in.split()[1]} were copied as {writing.rowcount}"
            )
        return writing.rowcount


def _copy_specs(rows: Rows) -> None:
    for spec_id, spec in rows.source.execute(sql.SPECS, rows.range).fetchall():
        rows.target.execute(sql.PUT_SPEC, (spec_id, Jsonb(spec)))
        same = rows.target.execute(sql.SAME_SPEC, (Jsonb(spec), spec_id)).fetchone()
        if same is None or not same[0]:
            raise CopyError(f"spec {spec_id} differs in the target")


def _make_days(rows: Rows) -> None:
    """Create every day partition in the target that the source has."""
    days.ensure(rows.target, days.of_runs(rows.source))


def clean(conn: Connection, first: int, last: int) -> int:
    """Delete every row of the range from a shard that no longer has it, in batches; return how many."""
    daily = [f"{table.name}_{day:%Y%m%d}" for table in sql.HISTORY for day in sorted(days.of_runs(conn))]
    deleted = 0
    for physical in [*daily, *(table.name for table in sql.WHOLE)]:
        statement = sql.delete_batch(physical).encode()
        while True:
            with _writing(conn):
                count = conn.execute(statement, {"first": first, "last": last, "limit": BATCH}).rowcount
            deleted += count
            if count < BATCH:
                break
    return deleted


def raise_fence(conn: Connection, first: int, last: int) -> None:
    """Create the triggers of a range on every table. Each table lock waits for writers in progress."""
    existing = set(_fences(conn))
    for table in (table.name for table in sql.FENCED):

        def create(table: str = table) -> None:
            conn.execute(f"LOCK TABLE {table} IN SHARE ROW EXCLUSIVE MODE".encode())
            if (table, sql.fence_name(first, last)) not in existing:
                for statement in sql.create_fence(table, first, last):
                    conn.execute(statement.encode())

        _locking(conn, table, create)


def drop_fences(conn: Connection) -> None:
    """Drop the fences whose partitions are no longer refused."""
    for table, name in _fences(conn):
        match = _FENCE.fullmatch(name)
        if match is None:
            continue
        span = {"first": int(match[1]), "last": int(match[2])}
        refused = conn.execute(sql.REFUSED, span).fetchone()
        if refused is not None and not refused[0]:
            drop = f"DROP TRIGGER IF EXISTS {name} ON {table}".encode()
            _locking(conn, table, lambda drop=drop: conn.execute(drop))  # type: ignore[misc]


def _fences(conn: Connection) -> Iterable[tuple[str, str]]:
    return [(table, name) for table, name in conn.execute(sql.LIVE_FENCES)]


def _locking(conn: Connection, table: str, work: Callable[[], object]) -> None:
    for attempt in range(1, _LOCK_TRIES + 1):
        try:
            with locking_transaction(conn, table):
                work()
            return
        except psycopg.errors.LockNotAvailable:
            if attempt == _LOCK_TRIES:
                raise
