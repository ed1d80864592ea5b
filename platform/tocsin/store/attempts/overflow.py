"""Overflow: messages in the database, in a line for each queue and target.

Workers store the messages that they cannot admit. Nodes store those that no broker carries, in the lines without a
target.

A row is a message like one in the broker: the run stays `queued`, and only its claim shows whether the message is
still valid. A worker hides the rows that it takes, and deletes them after their claims. If the worker dies in
between, the rows appear again.

A worker takes from the time of its last row on, because an old snapshot keeps all deleted rows at the front of a
line. Only the search for lines reads from the front.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import psycopg

from tocsin.clock import from_micros, to_micros
from tocsin.config.queues import QUIET
from tocsin.ids import RunKey
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL, announce

TAKEN_SECONDS = 3  # a row that appears again too early only costs a claim
FRONT = from_micros(0)

# Index: overflow_pkey, in key order. A second message of an attempt keeps the place of the first one.
ADD = """
INSERT INTO overflow AS o (job_id, scheduled_at, attempt, queue, task_kind, target, hint, added_at)
SELECT k.*, statement_timestamp()
FROM unnest(%(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[], %(queues)s::text[],
            %(kinds)s::text[], %(targets)s::text[], %(hints)s::text[]) AS k ORDER BY 1, 2
ON CONFLICT (job_id, scheduled_at) DO UPDATE
SET attempt = excluded.attempt, queue = excluded.queue, task_kind = excluded.task_kind, target = excluded.target,
    hint = excluded.hint, taken_until = NULL,
    added_at = CASE WHEN o.attempt = excluded.attempt THEN o.added_at ELSE excluded.added_at END
WHERE o.attempt <= excluded.attempt
"""

# Index: overflow_pkey, in key order. For the transaction that queues the runs. A message that still waits is left
# alone.
SEND = f"""
WITH sent AS (
    INSERT INTO overflow AS o (job_id, scheduled_at, attempt, queue, task_kind, hint, target, added_at)
    SELECT k.*, '', statement_timestamp()
    FROM unnest(%(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[], %(queues)s::text[],
                %(kinds)s::text[], %(hints)s::text[]) AS k ORDER BY 1, 2
    ON CONFLICT (job_id, scheduled_at) DO UPDATE
    SET attempt = excluded.attempt, queue = excluded.queue, task_kind = excluded.task_kind, target = '',
        hint = excluded.hint, added_at = excluded.added_at, taken_until = NULL
    WHERE o.taken_until IS NOT NULL OR (o.attempt, o.task_kind, o.hint, replace(o.queue, '.{QUIET}', ''))
        IS DISTINCT FROM (excluded.attempt, excluded.task_kind, excluded.hint, replace(excluded.queue, '.{QUIET}',
        ''))
    RETURNING queue, task_kind, added_at
)
SELECT pg_notify('{OVERFLOW_CHANNEL}', concat_ws(
    ' ', queue, task_kind, (extract(epoch FROM min(added_at)) * 1000000)::int8))
FROM sent GROUP BY queue, task_kind
"""

# Index: overflow_lines. Cost: one probe for each queue and line, and the dead rows at their fronts.
LINES = """
WITH RECURSIVE line AS (
    SELECT first.* FROM unnest(%s::text[]) AS q (queue) CROSS JOIN LATERAL (
        SELECT queue, task_kind, target, added_at FROM overflow
        WHERE queue = q.queue ORDER BY task_kind, target, added_at LIMIT 1) first
    UNION ALL
    SELECT next.* FROM line l CROSS JOIN LATERAL (
        SELECT queue, task_kind, target, added_at FROM overflow
        WHERE queue = l.queue AND (task_kind, target) > (l.task_kind, l.target)
        ORDER BY task_kind, target, added_at LIMIT 1) next
)
SELECT * FROM line
"""

# Index: overflow_lines. Cost: the returned rows, and the hidden ones before them.
TAKE = f"""
WITH first AS MATERIALIZED (
    SELECT o.ctid AS row, l.n
    FROM unnest(%s::text[], %s::text[], %s::text[], %s::int4[], %s::timestamptz[])
         WITH ORDINALITY AS l (queue, task_kind, target, count, since, n)
    CROSS JOIN LATERAL (
        SELECT ctid FROM overflow o WHERE o.queue = l.queue AND o.task_kind = l.task_kind AND o.target = l.target
          AND o.added_at >= l.since AND (o.taken_until > statement_timestamp()) IS NOT TRUE
        ORDER BY o.added_at, o.scheduled_at LIMIT l.count FOR UPDATE SKIP LOCKED) o
)
UPDATE overflow o SET taken_until = statement_timestamp() + interval '{TAKEN_SECONDS} s'
FROM first f WHERE o.ctid = f.row
RETURNING f.n, o.job_id, o.scheduled_at, o.attempt, coalesce(o.hint, o.target), o.added_at, o.taken_until,
          o.ctid::text
"""

# Index: none. By key, the planner would read overflow_lines for each row if the last ANALYZE has seen an empty queue.
# A row with another `taken_until` has been added again, or belongs to another worker by now.
DELETE = """
DELETE FROM overflow WHERE ctid = ANY(ARRAY(
    SELECT o.ctid FROM unnest(%s::text[], %s::timestamptz[]) AS k (row, taken_until)
    CROSS JOIN LATERAL (
        SELECT ctid FROM overflow o WHERE o.ctid = k.row::tid AND o.taken_until = k.taken_until
        FOR UPDATE SKIP LOCKED) o))
"""


class Line(NamedTuple):
    """Runs of one queue and kind that wait for the same target; without a target, for any slot."""

    queue: str
    kind: str
    target: str = ""


class Message(NamedTuple):
    """Attempt that waits in a line."""

    line: Line
    key: RunKey
    attempt: int
    hint: str = ""  # the target of the run, also in a line without one


class Taken(NamedTuple):
    """Message that a worker has hidden from the others."""

    message: Message
    added_at: datetime
    until: datetime
    row: str  # its `ctid`


def send(conn: psycopg.Connection[Any], messages: Sequence[Message]) -> None:
    """Store a node's messages, one for each run. The commit notifies the workers."""
    conn.execute(SEND.encode(), _arguments(messages))


def request_search(conn: psycopg.Connection[Any], queues: Collection[str]) -> None:
    """Send the only notification that workers of 0.6.0 read."""
    conn.execute("SELECT pg_notify(%s, unnest(%s::text[]))", (OVERFLOW_CHANNEL, text_array(queues)))


def read_notification(payload: str) -> tuple[Line, datetime | None]:
    """Return the line and the time of a node's messages; without a time, only the queue is known."""
    match payload.split(" "):
        case [queue, kind, micros] if micros.isdecimal():
            return Line(queue, kind), from_micros(int(micros))
        case _:
            return Line(payload, ""), None


async def add(conn: Connection, messages: Sequence[Message]) -> None:
    """Store a worker's messages, and notify the workers of their queues."""
    newest = {message.key: message for message in sorted(messages, key=lambda message: message.attempt)}
    async with session_settings(conn):
        await conn.execute(ADD, _arguments(list(newest.values())))
    await announce(conn, {(OVERFLOW_CHANNEL, message.line.queue) for message in messages})


async def lines(conn: Connection, queues: Collection[str]) -> dict[Line, datetime]:
    """Return the lines of these queues that have messages, with the time of the first one."""
    async with session_settings(conn):
        cursor = await conn.execute(LINES, (text_array(queues),))
    return {Line(*line): added_at for *line, added_at in await cursor.fetchall()}


async def take(conn: Connection, counts: Mapping[Line, int], since: Mapping[Line, datetime]) -> list[Taken]:
    """Hide and return up to this many messages of each line, from its time in `since` or from its front."""
    requested = list(counts)
    times = array([since.get(line, FRONT) for line in requested])
    async with session_settings(conn):
        cursor = await conn.execute(
            TAKE.encode(), (*_columns(requested), array(list(counts.values())), times)
        )
    taken = [
        Taken(Message(requested[n - 1], RunKey(job, to_micros(at)), attempt, hint), added_at, until, row)
        for n, job, at, attempt, hint, added_at, until, row in await cursor.fetchall()
    ]
    return sorted(taken, key=lambda row: (row.added_at, row.message.key.scheduled_us))


async def delete(conn: Connection, taken: Sequence[Taken]) -> None:
    """Delete taken messages."""
    rows = text_array(message.row for message in taken)
    times = array([message.until for message in taken])
    async with session_settings(conn):
        await conn.execute(DELETE, (rows, times))


def _arguments(messages: Sequence[Message]) -> dict[str, Any]:
    arguments = key_arguments([message.key for message in messages])
    arguments |= zip(
        ("queues", "kinds", "targets"), _columns([message.line for message in messages]), strict=True
    )
    arguments["attempts"] = array([message.attempt for message in messages])
    arguments["hints"] = text_array([message.hint for message in messages])
    return arguments


def _columns(of_lines: Sequence[Line]) -> list[Any]:
    return [text_array(column) for column in zip(*of_lines, strict=True)]
