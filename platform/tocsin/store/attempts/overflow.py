"""Overflow: messages of runs that a worker could not admit, in a line for each queue and target.

A row is a message like one in the broker: the run stays `queued`, and only its claim shows whether the message is
still valid. A worker hides the rows that it takes, and deletes them after their claims. If the worker dies in
between, the rows appear again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL, announce

TAKEN_SECONDS = 3  # a row that appears again too early only costs a claim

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

# Index: overflow_lines. Cost: one probe for each queue and line.
LINES = """
WITH RECURSIVE line AS (
    SELECT first.* FROM unnest(%s::text[]) AS q (queue) CROSS JOIN LATERAL (
        SELECT queue, task_kind, target FROM overflow WHERE queue = q.queue ORDER BY task_kind, target LIMIT 1) first
    UNION ALL
    SELECT next.* FROM line l CROSS JOIN LATERAL (
        SELECT queue, task_kind, target FROM overflow
        WHERE queue = l.queue AND (task_kind, target) > (l.task_kind, l.target)
        ORDER BY task_kind, target LIMIT 1) next
)
SELECT * FROM line
"""

# Index: overflow_lines. Cost: the returned rows, and the hidden ones before them.
TAKE = f"""
WITH first AS MATERIALIZED (
    SELECT o.ctid AS row, l.n
    FROM unnest(%s::text[], %s::text[], %s::text[], %s::int4[])
         WITH ORDINALITY AS l (queue, task_kind, target, count, n)
    CROSS JOIN LATERAL (
        SELECT ctid FROM overflow o WHERE o.queue = l.queue AND o.task_kind = l.task_kind AND o.target = l.target
          AND (o.taken_until > statement_timestamp()) IS NOT TRUE
        ORDER BY o.added_at, o.scheduled_at LIMIT l.count FOR UPDATE SKIP LOCKED) o
)
UPDATE overflow o SET taken_until = statement_timestamp() + interval '{TAKEN_SECONDS} s'
FROM first f WHERE o.ctid = f.row
RETURNING f.n, o.job_id, o.scheduled_at, o.attempt, coalesce(o.hint, o.target)
"""

# Index: overflow_pkey. A row that is no longer taken has been added again.
DELETE = """
DELETE FROM overflow WHERE ctid = ANY(ARRAY(
    SELECT o.ctid FROM unnest(%(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (job_id, scheduled_at)
    CROSS JOIN LATERAL (
        SELECT ctid FROM overflow o WHERE o.job_id = k.job_id AND o.scheduled_at = k.scheduled_at
          AND o.taken_until IS NOT NULL FOR UPDATE SKIP LOCKED) o))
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


async def add(conn: Connection, messages: Sequence[Message]) -> None:
    """Store the messages, and notify the workers of their queues."""
    newest = {message.key: message for message in sorted(messages, key=lambda message: message.attempt)}
    lines = [message.line for message in newest.values()]
    arguments = key_arguments(list(newest)) | {"attempts": array([m.attempt for m in newest.values()])}
    arguments |= zip(("queues", "kinds", "targets"), _columns(lines), strict=True)
    arguments["hints"] = text_array([message.hint for message in newest.values()])
    async with session_settings(conn):
        await conn.execute(ADD, arguments)
    await announce(conn, {(OVERFLOW_CHANNEL, line.queue) for line in lines})


async def lines(conn: Connection, queues: Collection[str]) -> list[Line]:
    """Return the lines of these queues that have messages."""
    async with session_settings(conn):
        cursor = await conn.execute(LINES, (text_array(queues),))
    return [Line(*row) for row in await cursor.fetchall()]


async def take(conn: Connection, counts: Mapping[Line, int]) -> list[Message]:
    """Hide and return up to this many messages from the front of each line."""
    requested = list(counts)
    async with session_settings(conn):
        cursor = await conn.execute(TAKE.encode(), (*_columns(requested), array(list(counts.values()))))
    return [
        Message(requested[n - 1], RunKey(job, to_micros(at)), attempt, hint)
        for n, job, at, attempt, hint in await cursor.fetchall()
    ]


async def delete(conn: Connection, keys: Sequence[RunKey]) -> None:
    """Delete the taken messages of these runs."""
    async with session_settings(conn):
        await conn.execute(DELETE, key_arguments(keys))


def _columns(of_lines: Sequence[Line]) -> list[Any]:
    return [text_array(column) for column in zip(*of_lines, strict=True)]
