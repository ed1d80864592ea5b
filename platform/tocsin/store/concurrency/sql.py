"""Statements of concurrency limits. `gate_queue` is in every shard, `permits` in the shard of the namespace."""

from __future__ import annotations

from tocsin.model.policy import UNSERVED
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.routing import MAX_RUNNING, PER_MINUTE, QUEUE, TICKET, rank_of


def queue_order(row: str) -> str:
    """Return the expressions that order the rows of `gate_queue` with this alias, as in gate_queue_order."""
    return f"{row}.rank, coalesce({row}.requested_at, {row}.scheduled_at), {row}.scheduled_at, {row}.job_id"


# Index: gate_queue_order, one probe per limit. Returns the limits that runs wait for.
LIMIT_KEYS = """
WITH RECURSIVE found AS (
    (SELECT gate FROM gate_queue ORDER BY gate LIMIT 1)
    UNION ALL
    SELECT (SELECT q.gate FROM gate_queue q WHERE q.gate > f.gate ORDER BY q.gate LIMIT 1)
    FROM found f WHERE f.gate IS NOT NULL
)
SELECT gate FROM found WHERE gate IS NOT NULL
"""

# Index: backfills_open. Cost: one row for each waiting run. Runs of backfills are not late.
HELD = """
SELECT gate, count(*), coalesce(extract(epoch FROM (SELECT clock_timestamp()) - min(coalesce(due_at, scheduled_at)) FILTER (
           WHERE NOT EXISTS (SELECT FROM backfills b WHERE b.partition_id = q.partition_id AND b.job_id = q.job_id
                             AND b.ended_at IS NULL AND q.scheduled_at = ANY(b.live)))), 0)::float8
FROM gate_queue q GROUP BY gate ORDER BY gate
"""

# Index: permits_pkey. Cost: the permits of the limit. Returns the run that has held its permit for longest.
HOLDER = """
SELECT job_id, scheduled_at FROM permits WHERE partition_id = %s AND gate = %s AND NOT ended ORDER BY granted_at LIMIT 1
"""

# Whether the run `r` was sent and has not ended. It is in the queue if an edit gave its job a rate.
IS_ACTIVE = "(r.finished_at IS NULL AND (r.status = 'queued' OR r.started_at IS NOT NULL))"
# Index: gate_queue_order, runs_pkey, jobs_pkey. Cost: `limit` rows per concurrency limit. Returns the first runs with
# their limits. A paused workflow keeps its place, and lets the others pass.
HEADS = f"""
SELECT q.gate, q.job_id, q.scheduled_at, {MAX_RUNNING}, {PER_MINUTE},
       (r.status IN ('waiting', 'scheduled') AND r.reason = 'limit' OR {IS_ACTIVE}) IS TRUE, r.created_at,
       coalesce(q.requested_at, q.scheduled_at), q.rank, q.ticket, {QUEUE}
FROM unnest(%s::text[]) AS g (limit_key)
CROSS JOIN LATERAL (
    SELECT *, {TICKET} AS ticket FROM gate_queue q WHERE q.gate = g.limit_key AND NOT EXISTS (
        SELECT FROM workflow_inbox i WHERE i.partition_id = q.partition_id AND i.job_id = q.job_id
        AND i.scheduled_at = q.scheduled_at AND i.kind = 'pause' OFFSET 0)
    ORDER BY {queue_order("q")} LIMIT %s
) q
LEFT JOIN {live_run_of("q")} r ON true
LEFT JOIN jobs j ON j.partition_id = q.partition_id AND j.job_id = q.job_id
ORDER BY {queue_order("q")}
"""

# Whether the ended workflow `k`, or a child that it has awaited, has an activity that is still stopping.
# Index: workflows_pkey, runs_leased. Cost: the running runs of its partition.
_IS_STOPPING = f"""EXISTS (
    SELECT FROM workflows w, LATERAL (
        SELECT partition_id, (own #>> '{{of,job}}')::uuid AS job_id, (own #>> '{{of,at}}')::timestamptz AS scheduled_at
        FROM live_runs WHERE partition_id = w.partition_id AND status = 'running' AND task_kind <> 'workflow' AND own ? 'of'
        OFFSET 0) a
    JOIN workflows p ON p.partition_id = a.partition_id AND p.job_id = a.job_id AND p.scheduled_at = a.scheduled_at
    WHERE w.partition_id = k.partition_id AND w.job_id = k.job_id AND w.scheduled_at = k.scheduled_at
      AND (w.job_id, w.scheduled_at) IN ((p.job_id, p.scheduled_at), (p.repair_job, p.repair_at))
      AND NOT EXISTS (SELECT FROM {live_run_of("a")} parent) OFFSET 0)"""
# Index: runs_pkey, gate_queue_pkey, jobs_pkey. Returns the `HolderState` of runs with a permit.
STATES = f"""
SELECT k.job_id, k.scheduled_at,
       CASE WHEN r.status IS NULL THEN NOT {_IS_STOPPING}
            ELSE (r.reason = 'job_paused' OR r.status = 'scheduled' AND r.suspension = 'pause'
                  OR r.status = 'waiting' AND r.reason IS NULL) IS TRUE END,
       {TICKET}, {accounts.HAS_BEGUN},
       CASE WHEN r.status = 'queued' AND {accounts.IS_UNBEGUN} THEN {rank_of("r.tier")} END,
       CASE WHEN r.own IS NULL THEN (
           SELECT j.namespace || '/' || coalesce(j.gate, '') FROM jobs j
           WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id
             AND (r.status = 'queued' AND {accounts.IS_UNBEGUN} OR r.started_at > j.updated_at)) END,
       CASE WHEN r.status = 'queued' AND {accounts.IS_UNBEGUN} THEN (
           SELECT {QUEUE} FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id) END
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
LEFT JOIN {live_run_of("k")} r ON true
LEFT JOIN gate_queue q ON q.partition_id = k.partition_id AND q.job_id = k.job_id AND q.scheduled_at = k.scheduled_at
"""

# Index: runs_pkey, jobs_pkey.
LIMITS = f"""
SELECT k.job_id, k.scheduled_at, {MAX_RUNNING}, {PER_MINUTE}
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
CROSS JOIN {live_run_of("k")} r
CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
"""

# Index: gate_queue_order, gate_queue_pkey, runs_pkey, jobs_pkey. Cost: `limit` rows per concurrency limit. Corrects
# the ranks of the first runs from the rank `first` on, by whether their queues are served.
RERANK = f"""
WITH ranked AS MATERIALIZED (
    SELECT q.partition_id, q.job_id, q.scheduled_at, q.rank AS old_rank,
           mod(q.rank, {UNSERVED}) + CASE WHEN cardinality(%(served)s::text[]) = 0 OR r.task_kind = 'workflow'
               OR {QUEUE} = ANY(%(served)s::text[]) THEN 0 ELSE {UNSERVED} END AS new_rank
    FROM unnest(%(limit_keys)s::text[]) AS g (limit_key)
    CROSS JOIN LATERAL (
        SELECT * FROM gate_queue q WHERE q.gate = g.limit_key AND q.rank >= %(first)s
        ORDER BY {queue_order("q")} LIMIT %(limit)s
    ) q
    CROSS JOIN {live_run_of("q")} r
    CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = q.partition_id AND j.job_id = q.job_id LIMIT 1) j
), locked AS MATERIALIZED (
    SELECT k.* FROM ranked k CROSS JOIN LATERAL (
        SELECT FROM gate_queue q WHERE q.partition_id = k.partition_id AND q.job_id = k.job_id
          AND q.scheduled_at = k.scheduled_at AND q.rank = k.old_rank FOR UPDATE SKIP LOCKED
    ) q WHERE k.new_rank <> k.old_rank
)
UPDATE gate_queue q SET rank = k.new_rank FROM locked k
WHERE q.partition_id = k.partition_id AND q.job_id = k.job_id AND q.scheduled_at = k.scheduled_at
"""

# Index: runs_pkey of the scheduled days; attempts_pkey for a run that is repeated. Returns the `Starts` of runs.
STARTS = f"""
SELECT k.job_id, k.scheduled_at, r.*
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at)
CROSS JOIN LATERAL (
    SELECT CASE WHEN {accounts.HAS_BEGUN} THEN r.started_at END,
           coalesce(r.attempt_started_at, CASE WHEN r.past_attempts IS NOT NULL THEN (
               SELECT max(a.started_at) FROM attempts a WHERE a.partition_id = k.partition_id AND a.job_id = k.job_id
                 AND a.scheduled_at = k.scheduled_at AND ON_DAYS(a.scheduled_at)) END),
           r.poll_url IS NULL
           AND (r.status = 'queued' OR r.status = 'scheduled' AND r.reason IN ('limit', 'handed_over')) IS TRUE
    FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
      AND ON_DAYS(r.scheduled_at) LIMIT 1) r
"""

FORGET = """
DELETE FROM gate_queue q
USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
WHERE q.partition_id = k.partition_id AND q.job_id = k.job_id AND q.scheduled_at = k.scheduled_at
"""

LOCK = "SELECT pg_advisory_xact_lock(hashtext('tocsin permits'), hashtext(%s))"

# Index: permits_pkey. Cost: the permits of the namespace.
PERMITS = """
SELECT gate, job_id, scheduled_at, granted_at, ticket, rated, retried_at IS NOT NULL,
       nullif(coalesce(retried_at, started_at, granted_at), 'infinity'), granted_at < clock_timestamp() - interval '1 minute'
FROM permits
WHERE partition_id = %s AND starts_with(gate, %s) AND NOT ended
"""

# A permit that was granted again to the same run is a different one.
END = """
UPDATE permits p SET ended = true
FROM unnest(%(limit_keys)s::text[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(granted)s::timestamptz[])
     AS k (limit_key, job_id, scheduled_at, granted_at)
WHERE p.partition_id = %(home)s AND p.gate = k.limit_key AND p.job_id = k.job_id AND p.scheduled_at = k.scheduled_at
  AND p.granted_at = k.granted_at
"""

# Index: permits_pkey. Stores when the latest granted attempts have begun; NULL: not yet.
NOTE_STARTS = """
UPDATE permits p SET started_at = CASE WHEN p.retried_at IS NULL THEN coalesce(k.at, 'infinity') ELSE p.started_at END,
       retried_at = CASE WHEN p.retried_at IS NOT NULL THEN coalesce(k.at, 'infinity') END
FROM unnest(%(limit_keys)s::text[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tickets)s::int8[],
            %(starts)s::timestamptz[]) AS k (limit_key, job_id, scheduled_at, ticket, at)
WHERE p.partition_id = %(home)s AND p.gate = k.limit_key AND p.job_id = k.job_id AND p.scheduled_at = k.scheduled_at
  AND p.ticket IS NOT DISTINCT FROM k.ticket AND NOT p.ended
"""


def _recent(starts: str) -> str:
    """Return the starts in an array that a rate counts. An ended permit has no start in the future."""
    return f"""ARRAY(
    SELECT at FROM unnest({starts}) AS at
    WHERE at > clock_timestamp() - interval '1 minute' AND (isfinite(at) OR NOT permits.ended))"""


_FIRST_START = "coalesce(permits.started_at, permits.granted_at)"
_RECENT_FIRST = _recent(f"ARRAY[{_FIRST_START}]")
_RECENT_RETRIES = _recent("permits.other_starts || permits.retried_at")

# Permits under a rate limit are counted for a minute.
PURGE = f"""
DELETE FROM permits WHERE partition_id = %s AND starts_with(gate, %s) AND ended
  AND (NOT rated OR cardinality({_RECENT_FIRST} || {_RECENT_RETRIES}) = 0)
"""

COUNT = f"""
SELECT gate, count(*) FILTER (WHERE NOT ended), sum(cardinality({_RECENT_FIRST})), sum(cardinality({_RECENT_RETRIES}))
FROM permits WHERE partition_id = %s AND starts_with(gate, %s) GROUP BY gate
"""

# A retry has its permit, and a run that needs one again may have its ended one. A rate counts each of these starts.
# After an edit of the key, a retry gets a new permit, without the first start that the team's rate has counted.
GRANT = f"""
INSERT INTO permits (partition_id, gate, job_id, scheduled_at, ticket, rated, started_at, retried_at)
SELECT %(home)s, limit_key, job_id, scheduled_at, ticket, rated,
       CASE WHEN rated AND is_retry THEN '-infinity'::timestamptz WHEN rated THEN 'infinity' END,
       CASE WHEN rated AND is_retry THEN 'infinity'::timestamptz END
FROM unnest(%(limit_keys)s::text[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tickets)s::int8[],
            %(rated)s::bool[], %(retries)s::bool[]) AS k (limit_key, job_id, scheduled_at, ticket, rated, is_retry)
ON CONFLICT (partition_id, gate, job_id, scheduled_at) DO UPDATE
SET ended = false, rated = permits.rated OR excluded.rated, ticket = excluded.ticket,
    granted_at = CASE WHEN permits.ended THEN clock_timestamp() ELSE permits.granted_at END,
    started_at = CASE WHEN permits.ended THEN excluded.started_at ELSE permits.started_at END,
    retried_at = coalesce(excluded.retried_at, CASE WHEN NOT permits.ended THEN excluded.started_at END),
    other_starts = array_remove({_RECENT_RETRIES} || CASE WHEN permits.ended THEN {_RECENT_FIRST} END, 'infinity')
"""
