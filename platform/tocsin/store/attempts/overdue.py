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
from datetime import timedelta
from typing import Any

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.catch_up import is_dropped, stored_policy
from tocsin.store.run_sql.accounts import WAS_PAUSED
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import attempts

# For the run before the catch-up window. If that run is older, the one in the window is executed.
_LOOK_BACK = timedelta(days=32)
# Index: none; the table has one row per worker.
_OLDEST_WORKER = """
SELECT date_part('epoch', clock_timestamp() - min(started_at)) FROM workers
WHERE expires_at > clock_timestamp() AND duty = 'serving' AND queues @> %s::text[]
"""
# Index: jobs_pkey, runs_pkey. The runs that were queued before the worker was available, and may not wait by design.
_POLICIES = f"""
SELECT k.n, j.definition ->> 'catchUp'
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
JOIN runs r USING (partition_id, job_id, scheduled_at)
JOIN jobs j USING (partition_id, job_id)
WHERE ON_DAYS(r.scheduled_at) AND r.origin = 'schedule'
  AND r.created_at < clock_timestamp() - %(available)s * interval '1 second'
  AND j.gate IS NULL AND j.overlap NOT IN ('queue', 'queue_one')
  AND r.upstreams IS NULL AND (j.extras ? 'after') IS NOT TRUE
  AND (r.account @> '[{{"wait": "team_limit"}}]') IS NOT TRUE AND NOT {WAS_PAUSED}
"""
# Index: runs_pkey. Cost: three probes per run. Returns how long the outage has lasted at least, and whether the job
# has a newer run. The evidence is the job's last run from `back` seconds before the outage's end, if that run still
# waited when this one was created. Not `fired_at`, which changes when a run is queued again.
_OUTAGES = """
WITH clock AS MATERIALIZED (SELECT clock_timestamp() - %(available)s * interval '1 second' AS available_at)
SELECT k.n, least(o.waited_until, c.available_at) - o.created_at, EXISTS (
    SELECT FROM runs n WHERE n.partition_id = r.partition_id AND n.job_id = r.job_id
      AND n.scheduled_at > r.scheduled_at AND ON_DAYS(n.scheduled_at) AND n.origin = 'schedule'
      AND n.status NOT IN ('skipped', 'cancelled') OFFSET 0)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(back)s::float8[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, back, n)
JOIN runs r USING (partition_id, job_id, scheduled_at)
CROSS JOIN clock c
CROSS JOIN LATERAL (
    SELECT o.attempt, o.created_at, coalesce(o.started_at, o.finished_at, 'infinity') AS waited_until
    FROM runs o WHERE o.partition_id = r.partition_id AND o.job_id = r.job_id AND o.origin = 'schedule'
      AND o.scheduled_at <= least(r.scheduled_at, c.available_at - k.back * interval '1 second')
      AND o.created_at < c.available_at - k.back * interval '1 second' AND ON_DAYS(o.scheduled_at)
    ORDER BY o.scheduled_at DESC LIMIT 1
) o
WHERE ON_DAYS(r.scheduled_at) AND o.attempt = 1 AND o.waited_until > r.created_at
"""


async def served_seconds(conn: Connection, queues: Sequence[str]) -> float:
    """Return the age of the oldest live worker that serves all these queues; `conn` is to the first shard."""
    ((seconds,),) = await (await conn.execute(_OLDEST_WORKER, (list(queues),))).fetchall()
    return float(seconds or 0)


async def mark_missed(conn: Connection, keys: Sequence[RunKey], available: float) -> list[RunKey]:
    """Return the claimed runs that their catch-up policy skips, and remove their start times.

    `available` is the number of seconds for which the worker has been available.
    """
    days = Days.between(min(key.scheduled_at for key in keys) - _LOOK_BACK, None)

    async def execute(statement: str, runs: Sequence[RunKey], **arguments: Any) -> list[Any]:
        arguments |= {**key_arguments(runs), "available": available}
        return await (await conn.execute(days.bind(statement), arguments)).fetchall() if runs else []

    async with session_settings(conn):
        rows = await execute(_POLICIES, keys)
        queued = [keys[n - 1] for n, _ in rows]
        policies = [stored_policy(text) for _, text in rows]
        outages = await execute(_OUTAGES, queued, back=[float(policy.window_sec) for policy in policies])
        missed = [
            queued[n - 1]
            for n, outage, has_newer in outages
            if is_dropped(policies[n - 1], outage, has_newer=has_newer)
        ]
        return [RunKey(job, to_micros(at)) for job, at in await execute(attempts.MARK_MISSED, missed)]
