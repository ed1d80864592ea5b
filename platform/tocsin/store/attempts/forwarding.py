"""Current messages for outdated ones, whose claims have had no effect.

A run that an edit has moved needs a message in its new queue. The edit has usually sent one, but cannot see a run
that a node is queueing at that moment. A run that has replaced an unbegun one under `cancel_running` takes over the
turn of that run's message: at the end of a line that is longer than the job's interval, it would be replaced in turn.
"""

from __future__ import annotations

from collections.abc import Sequence

from tocsin.clock import to_micros
from tocsin.config.queues import queue_name
from tocsin.ids import RunKey
from tocsin.store.attempts.overflow import Line, Message
from tocsin.store.run_sql.routing import MESSAGE_COLUMNS
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.day_ranges import Days

# Index: runs_pkey of the scheduled days, runs_limited, jobs_pkey. Cost: a probe per run, and two more for each
# result.
CURRENT = f"""
SELECT k.n, r.scheduled_at, r.attempt, r.tier, r.task_kind, {MESSAGE_COLUMNS}
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, attempt, n)
CROSS JOIN LATERAL (
    SELECT o.status, o.reason, o.started_at, o.attempt, o.tier, o.task_kind, o.own, o.release FROM runs o
    WHERE o.partition_id = k.partition_id AND o.job_id = k.job_id AND o.scheduled_at = k.scheduled_at
      AND ON_DAYS(o.scheduled_at) LIMIT 1) o
CROSS JOIN LATERAL (
    SELECT k.scheduled_at, o.attempt, o.tier, o.task_kind, o.own, o.release
    WHERE o.status = 'queued' AND o.attempt = k.attempt
    UNION ALL (
        SELECT r.scheduled_at, r.attempt, r.tier, r.task_kind, r.own, r.release FROM (
            SELECT * FROM live_runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.limited
              AND r.status IN ('scheduled', 'waiting', 'queued', 'running')
              AND o.status = 'cancelled' AND o.reason = 'replaced' AND o.started_at IS NULL OFFSET 0) r
        WHERE r.status = 'queued' AND r.scheduled_at > k.scheduled_at ORDER BY r.scheduled_at LIMIT 1)
) r
CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
"""


async def current_messages(conn: Connection, attempts: dict[RunKey, int]) -> dict[RunKey, Message]:
    """Return the messages that take the place of those for these attempts. The runs must be one of their `groups`."""
    keys: Sequence[RunKey] = list(attempts)
    arguments = key_arguments(keys) | {"attempts": array(list(attempts.values()))}
    async with session_settings(conn):
        cursor = await conn.execute(Days.of_keys(keys).bind(CURRENT), arguments)
    messages = {}
    for n, scheduled_at, attempt, tier, kind, _, _, pool, target in await cursor.fetchall():
        line = Line(queue_name(tier, pool, kind=kind), kind)
        key = RunKey(keys[n - 1].job_id, to_micros(scheduled_at))
        messages[keys[n - 1]] = Message(line, key, attempt, target)
    return messages
