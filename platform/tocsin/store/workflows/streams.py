"""Streams of workflows: the values that a workflow and its activities emit, numbered from 1 without gaps.

Items are stored in chunks in `run_logs`, under an attempt that no log has, so they move and expire with their run.
Writers hold the lock of the workflow's run. Chunks are therefore committed in the order of their numbers, and a
reader that continues after its last number gets each item once. After a restore the numbers are used again, so a
position also has the time of its item.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from tocsin.clock import to_micros
from tocsin.errors import NotFoundError, ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.store.shards import partition_locations
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.async_connections import Connection as WorkerConnection
from tocsin.store.shards.async_connections import transaction
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.shards.wakeups import END_CHANNEL, announce, notifications

if TYPE_CHECKING:
    from sqlalchemy import Connection

STREAM_ATTEMPT = -1
PAGE_CHUNKS = 500
PAGE_BYTES = 1024 * 1024
_SEARCHED_CHUNKS = 10_000  # newest ones, in which a repeated write looks for its chunk

_KEYS = "%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]"
OF_STREAM = (
    "s.partition_id = k.partition_id AND s.job_id = k.job_id AND s.scheduled_at = k.scheduled_at"
    f" AND s.attempt = {STREAM_ATTEMPT}"
)
_OF_DAYS = f"{OF_STREAM} AND ON_DAYS(s.scheduled_at)"
# Index: runs_pkey of the scheduled days, in key order.
_LOCK = f"""
SELECT r.job_id, r.scheduled_at, r.finished_at IS NULL FROM runs r
JOIN unnest({_KEYS}) AS k (partition_id, job_id, scheduled_at) USING (partition_id, job_id, scheduled_at)
WHERE ON_DAYS(r.scheduled_at)
ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
"""
# Index: run_logs_pkey of the scheduled days.
_APPEND = f"""
INSERT INTO run_logs (partition_id, job_id, scheduled_at, attempt, first_line, last_line, lines)
SELECT partition_id, job_id, scheduled_at, {STREAM_ATTEMPT}, last - count + 1, last, text FROM (
    SELECT k.*, sum(count) OVER (PARTITION BY job_id, scheduled_at ORDER BY n) + coalesce((
        SELECT last_line FROM run_logs s WHERE {_OF_DAYS} ORDER BY first_line DESC LIMIT 1), 0) AS last
    FROM unnest({_KEYS}, %(counts)s::int4[], %(texts)s::text[], %(repeated)s::bool[])
         WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, count, text, is_repeated, n)
    WHERE NOT is_repeated OR NOT EXISTS (
        SELECT FROM (
            SELECT lines FROM run_logs s WHERE {_OF_DAYS} ORDER BY first_line DESC LIMIT {_SEARCHED_CHUNKS}
        ) s WHERE s.lines = k.text)
) chunks
"""
# Index: runs_pkey and run_logs_pkey of the scheduled days, jobs_pkey. One statement reads status and items, so the
# items of a workflow that has ended are complete.
_READ = f"""
SELECT k.n, r.status, start.after, page.first_line, page.lines, page.has_more,
       (SELECT split_part(substr(lines, 1, 40), '"', 2) FROM (
           SELECT last_line, lines FROM run_logs s WHERE {_OF_DAYS} AND first_line <= k.after
           ORDER BY first_line DESC LIMIT 1) s WHERE last_line >= k.after)
FROM unnest({_KEYS}, %(afters)s::int4[], %(namespaces)s::text[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, after, namespace, n)
CROSS JOIN LATERAL (
    SELECT status FROM runs r JOIN jobs j USING (partition_id, job_id)
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
      AND ON_DAYS(r.scheduled_at) AND r.task_kind = 'workflow' AND j.namespace = k.namespace
      AND NOT EXISTS (SELECT FROM shard_moves m WHERE m.partition_id = k.partition_id AND m.moved_to IS NOT NULL)
    LIMIT 1
) r
CROSS JOIN LATERAL (
    SELECT CASE WHEN k.after >= 0 THEN k.after ELSE k.after + (
        SELECT last_line FROM run_logs s WHERE {_OF_DAYS} ORDER BY first_line DESC LIMIT 1) END AS after OFFSET 0
) start
LEFT JOIN LATERAL (
    SELECT first_line, lines, lead(first_line) OVER numbers IS NOT NULL AS has_more,
           sum(octet_length(lines)) OVER numbers - octet_length(lines) AS bytes_before
    FROM run_logs s WHERE {_OF_DAYS} AND last_line > start.after AND first_line >= coalesce((
        SELECT first_line FROM run_logs s WHERE {_OF_DAYS} AND first_line <= start.after
        ORDER BY first_line DESC LIMIT 1), 0)
    WINDOW numbers AS (ORDER BY first_line) ORDER BY first_line LIMIT {PAGE_CHUNKS}
) page ON page.bytes_before < {PAGE_BYTES}
ORDER BY k.n, page.first_line
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Attempt of an activity that emits items."""

    activity: str
    run_id: str
    attempt: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Chunk:
    """Consecutive items of one source; None is the workflow's code. `is_repeated`: a write may have stored it."""

    key: RunKey
    at: datetime
    values: Sequence[Any]
    source: Source | None = None
    is_repeated: bool = False

    @property
    def text(self) -> str:
        """Stored form. Time and source make it unique."""
        source = self.source and [self.source.activity, self.source.run_id, self.source.attempt]
        return json.dumps([self.at.isoformat(), source, self.values], separators=(",", ":"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """Stored item."""

    id: int
    at: datetime
    value: Any
    activity: str | None
    run_id: str | None
    attempt: int | None

    @property
    def position(self) -> str:
        """Place after this item, with its time."""
        return position_of(self.id, self.at)


def position_of(number: int, at: datetime) -> str:
    """Return the position after the item with this number and time."""
    return f"{number}-{to_micros(at):x}"


class Position(NamedTuple):
    """Place of a reader of this team: after an item or, with a negative number, that far before the end."""

    key: RunKey
    after: int
    namespace: str


@dataclass(slots=True)
class Page:
    """Items after a position, and the status of the workflow at that moment."""

    status: str
    items: list[Item] = field(default_factory=list)
    has_more: bool = False
    previous_at: datetime | None = None  # time of the item that the position names; None if there is none


def announcement(key: RunKey) -> str:
    """Return the word that wakes the readers of a stream; see `wakeups.END_CHANNEL`."""
    return f"{key}#stream"


async def append(conn: WorkerConnection, chunks: Sequence[Chunk]) -> None:
    """Add chunks to their streams. The caller's transaction holds the locks of the workflows."""
    keys = [chunk.key for chunk in chunks]
    arguments = key_arguments(keys) | {
        "counts": array([len(chunk.values) for chunk in chunks]),
        "texts": text_array(chunk.text for chunk in chunks),
        "repeated": array([chunk.is_repeated for chunk in chunks]),
    }
    await conn.execute(Days.of_keys(keys).bind(_APPEND).encode(), arguments)


async def write(conn: WorkerConnection, chunks: Sequence[Chunk]) -> None:
    """Add chunks to the streams of live workflows, and wake their readers. Raises ShardUnavailableError.

    After an error some chunks may be stored, so the next write must mark all as repeated.
    """
    for group in groups(chunks, lambda chunk: chunk.key):
        await _write_group(conn, group)


async def _write_group(conn: WorkerConnection, chunks: Sequence[Chunk]) -> None:
    keys = {chunk.key for chunk in chunks}
    async with transaction(conn):
        cursor = await conn.execute(Days.of_keys(keys).bind(_LOCK).encode(), key_arguments(list(keys)))
        is_live = {RunKey(job, to_micros(at)): live for job, at, live in await cursor.fetchall()}
        if away := await partition_locations.away_async(
            conn, (key.partition for key in keys - is_live.keys())
        ):
            raise ShardUnavailableError(f"partitions {sorted(away)} are being moved")
        if accepted := [chunk for chunk in chunks if is_live.get(chunk.key)]:
            await append(conn, accepted)
    await announce(conn, notifications(END_CHANNEL, list(map(announcement, keys))))


def read(conn: Connection, position: Position) -> Page:
    """Return the page after a position. Raises NotFoundError."""
    (page,) = _pages(conn.exec_driver_sql(*_read_query([position])), 1)
    if page is None:
        raise NotFoundError(f"there is no workflow {position.key}")
    return page


async def read_all(conn: WorkerConnection, positions: Sequence[Position]) -> list[Page | None]:
    """Return the page after each position; None if this shard does not have the workflow."""
    pages: dict[Position, Page | None] = {}
    for group in groups(positions, lambda position: position.key):
        statement, arguments = _read_query(group)
        cursor = await conn.execute(statement.encode(), arguments)
        pages.update(zip(group, _pages(await cursor.fetchall(), len(group)), strict=True))
    return [pages[position] for position in positions]


def _read_query(positions: Sequence[Position]) -> tuple[str, dict[str, Any]]:
    keys, afters, namespaces = zip(*positions, strict=True)
    arguments = key_arguments(keys) | {"afters": array(afters), "namespaces": text_array(namespaces)}
    return Days.of_keys(keys).bind(_READ), arguments


def _pages(rows: Iterable[Any], count: int) -> list[Page | None]:
    pages: list[Page | None] = [None] * count
    for n, status, after, first, text, has_more, previous_at in rows:
        page = pages[n - 1] = pages[n - 1] or Page(
            status, previous_at=previous_at and datetime.fromisoformat(previous_at)
        )
        if text is not None:
            time, source, values = json.loads(text)
            at, (activity, run_id, attempt) = datetime.fromisoformat(time), source or (None, None, None)
            page.has_more = has_more
            page.items += [
                Item(id=number, at=at, value=value, activity=activity, run_id=run_id, attempt=attempt)
                for number, value in enumerate(values, start=first)
                if number > after
            ]
    return pages
