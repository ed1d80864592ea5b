"""Log lines of a container while it runs.

Lines are stored in chunks, a few per second for all containers of a worker together. Lines are numbered in each
attempt, from 1; missing numbers mean that lines were left out. A reader continues after the last number that it has
seen, and gets every stored line exactly once.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tocsin.ids import RunKey
from tocsin.store.shards.async_connections import Connection as WorkerConnection
from tocsin.store.shards.day_ranges import Days, groups

if TYPE_CHECKING:
    from sqlalchemy import Connection

WAITING_NOTE = "[waiting: "  # start of the line with which a worker explains why a program has not begun
CHUNKS = 100  # maximum chunks per read

# Index: run_logs_pkey of the scheduled days. Repeating it changes nothing.
_PUT = """
INSERT INTO run_logs (partition_id, job_id, scheduled_at, attempt, first_line, last_line, lines)
SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[],
                     %(attempts)s::int4[], %(firsts)s::int4[], %(lasts)s::int4[], %(lines)s::text[])
ON CONFLICT DO NOTHING
"""
_FORGET = """
DELETE FROM run_logs l USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[],
                                    %(attempts)s::int4[], %(firsts)s::int4[])
       AS k (partition_id, job_id, scheduled_at, attempt, first_line)
WHERE l.partition_id = k.partition_id AND l.job_id = k.job_id AND l.scheduled_at = k.scheduled_at
  AND l.attempt = k.attempt AND l.first_line = k.first_line AND ON_DAYS(l.scheduled_at)
"""
_FIRST = """
SELECT lines FROM run_logs
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND attempt = %s ORDER BY first_line LIMIT 1
"""
_LAST = _FIRST.replace("first_line LIMIT", "first_line DESC LIMIT")


@dataclass(frozen=True, slots=True)
class Line:
    """Line of a log; `time` is the engine's (RFC 3339, nanoseconds), `stream` is `stdout`, `stderr` or `tocsin`."""

    number: int
    time: str
    stream: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Chunk:
    """Consecutive lines of one attempt's container; `attempt` is the one that started it."""

    key: RunKey
    attempt: int
    lines: tuple[Line, ...]

    @property
    def size(self) -> int:
        """Return the approximate size in bytes."""
        return sum(len(line.text) + 50 for line in self.lines)


async def put(conn: WorkerConnection, chunks: Sequence[Chunk], forget: Sequence[Chunk] = ()) -> None:
    """Store chunks, and delete others that were stored before."""
    if chunks:
        await conn.execute(_PUT, _arguments(chunks))
    for group in groups(forget, lambda chunk: chunk.key):
        arguments = _arguments(group)
        await conn.execute(
            Days.of_keys(chunk.key for chunk in group).bind(_FORGET),
            {name: arguments[name] for name in arguments if name not in ("lasts", "lines")},
        )


def _arguments(chunks: Sequence[Chunk]) -> dict[str, object]:
    return {
        "partitions": [chunk.key.partition for chunk in chunks],
        "jobs": [chunk.key.job_id for chunk in chunks],
        "scheduled_times": [chunk.key.scheduled_at for chunk in chunks],
        "attempts": [chunk.attempt for chunk in chunks],
        "firsts": [chunk.lines[0].number for chunk in chunks],
        "lasts": [chunk.lines[-1].number for chunk in chunks],
        "lines": [_written(chunk.lines) for chunk in chunks],
    }


def _written(lines: Sequence[Line]) -> str:
    rows = [[line.number, line.time, line.stream, line.text] for line in lines]
    return json.dumps(rows, ensure_ascii=False, separators=(",", ":")).replace(
        "\\u0000", "\N{REPLACEMENT CHARACTER}"
    )


def _read(text: str) -> list[Line]:
    return [Line(*row) for row in json.loads(text)]


async def first(conn: WorkerConnection, key: RunKey, attempt: int) -> list[Line]:
    """Return the first stored lines."""
    return await _chunk(conn, _FIRST, key, attempt)


async def last(conn: WorkerConnection, key: RunKey, attempt: int) -> list[Line]:
    """Return the last stored lines."""
    return await _chunk(conn, _LAST, key, attempt)


async def _chunk(conn: WorkerConnection, statement: str, key: RunKey, attempt: int) -> list[Line]:
    cursor = await conn.execute(statement, (key.partition, key.job_id, key.scheduled_at, attempt))
    row = await cursor.fetchone()
    return _read(row[0]) if row else []


def last_note(conn: Connection, key: RunKey, attempt: int) -> str:
    """Return the last line if tocsin itself has written it; otherwise an empty text."""
    text = conn.exec_driver_sql(_LAST, (key.partition, key.job_id, key.scheduled_at, attempt)).scalar()
    line = _read(text)[-1] if text else None
    return line.text if line and line.stream == "tocsin" else ""


def after(
    conn: Connection, key: RunKey, attempt: int, number: int, *, only: bool = False
) -> list[tuple[int, Line]]:
    """Return lines after this number with their attempts, from CHUNKS chunks at most.

    Includes later attempts unless `only` is set. Index: run_logs_pkey of the scheduled day.
    """
    from sqlalchemy import and_, or_, select

    from tocsin.store.schema.tables import run_logs as t

    same_attempt = and_(t.c.attempt == attempt, t.c.last_line > number)
    rows = conn.execute(
        select(t.c.attempt, t.c.lines)
        .where(
            t.c.partition_id == key.partition,
            t.c.job_id == key.job_id,
            t.c.scheduled_at == key.scheduled_at,
            same_attempt if only else or_(same_attempt, t.c.attempt > attempt),
        )
        .order_by(t.c.attempt, t.c.first_line)
        .limit(CHUNKS)
    ).all()
    lines = {
        (row.attempt, line.number): line
        for row in rows
        for line in _read(row.lines)
        if row.attempt > attempt or line.number > number
    }
    return [(position[0], lines[position]) for position in sorted(lines)]
