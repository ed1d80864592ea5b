"""Catch-up of scheduled runs that were queued while their pool had no worker.

A worker asks only about first attempts whose scheduled time is before the moment at which it, or an older worker of
its queues, became available. So a busy pool skips nothing, and the usual claim costs nothing. If the outage was
longer than `catchUp.window`, the mode decides about all runs that were queued during it, as after an outage of the
nodes. With `latest`, a run is skipped only if a newer one exists that is not skipped.

Runs that may wait by design are never skipped: those with upstream jobs, a permit or an overlap policy that queues,
and those that a pause has held.

Weakness: replacing all workers of a pool while they are behind by more than the window counts as an outage.
"""

from __future__ import annotations

from collections.abc import Sequence

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.job import CatchUpPolicy
from tocsin.store.run_sql.accounts import WAS_PAUSED
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection, session_settings

_DEFAULT = CatchUpPolicy()
# Index: jobs_pkey, runs_pkey. Cost: four probes per run. The outage was longer than the window if the last run before
# the window still waited when this one was created. Not `fired_at`, which changes when a run is sent again.
_MARK_MISSED = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() - %(available)s * interval '1 second' AS available_at),
missed AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    JOIN runs r USING (partition_id, job_id, scheduled_at)
    JOIN jobs j USING (partition_id, job_id)
    CROSS JOIN clock c
    CROSS JOIN LATERAL (
        SELECT coalesce(j.definition #>> '{{catchUp,mode}}', '{_DEFAULT.mode}') AS mode,
               coalesce((j.definition #>> '{{catchUp,windowSec}}')::float8, {_DEFAULT.window_sec})
               * interval '1 second' AS span
    ) p
    WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.origin = 'schedule' AND r.created_at < c.available_at
      AND p.mode <> 'all' AND j.gate IS NULL AND j.overlap NOT IN ('queue', 'queue_one')
      AND r.upstreams IS NULL AND (j.extras ? 'after') IS NOT TRUE
      AND (r.account @> '[{{"wait": "team_limit"}}]') IS NOT TRUE AND NOT {WAS_PAUSED}
      AND (SELECT o.attempt = 1 AND coalesce(o.started_at, o.finished_at, 'infinity')
                                    > greatest(r.created_at, o.created_at + p.span)
           FROM runs o WHERE o.partition_id = r.partition_id AND o.job_id = r.job_id AND o.origin = 'schedule'
             AND o.scheduled_at <= least(r.scheduled_at, c.available_at - p.span)
             AND o.created_at < c.available_at - p.span
           ORDER BY o.scheduled_at DESC LIMIT 1)
      AND (p.mode = 'none' OR EXISTS (
           SELECT FROM runs n WHERE n.partition_id = r.partition_id AND n.job_id = r.job_id
             AND n.scheduled_at > r.scheduled_at AND n.origin = 'schedule'
             AND n.status NOT IN ('skipped', 'cancelled') OFFSET 0))
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
)
UPDATE runs r SET started_at = NULL, attempt_started_at = NULL
FROM missed m
WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND r.scheduled_at = m.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s
RETURNING r.job_id, r.scheduled_at
"""
# Index: none; the table has one row per worker.
_OLDEST_WORKER = """
SELECT date_part('epoch', clock_timestamp() - min(started_at)) FROM workers
WHERE expires_at > clock_timestamp() AND duty = 'serving' AND queues @> %s::text[]
"""


async def served_seconds(conn: Connection, queues: Sequence[str]) -> float:
    """Return the age of the oldest live worker that serves all these queues; `conn` is to the first shard."""
    ((seconds,),) = await (await conn.execute(_OLDEST_WORKER, (list(queues),))).fetchall()
    return float(seconds or 0)


async def mark_missed(conn: Connection, keys: Sequence[RunKey], available: float) -> list[RunKey]:
    """Return the claimed runs that their catch-up policy skips, and remove their start times.

    `available` is the number of seconds for which the worker has been available.
    """
    async with session_settings(conn):
        cursor = await conn.execute(_MARK_MISSED.encode(), {**key_arguments(keys), "available": available})
    return [RunKey(job, to_micros(at)) for job, at in await cursor.fetchall()]
