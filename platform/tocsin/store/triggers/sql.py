"""Statements of the firing path that change no run; `store/transitions` has the others.

Parameters are named; `now` is the database's time. Triggers before `since` are not read; see
`beatshard/firing/scan_cursor.py`.
"""

from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.overlap_queue import IS_REQUESTED, IS_UNBEGUN_BACKFILL, LIVE_RUNS_OF_JOB
from tocsin.store.run_sql.routing import LIMIT_KEY
from tocsin.store.run_sql.targets import JOB_ADMISSION_TARGET_SQL
from tocsin.store.run_sql.trigger_times import rounded
from tocsin.store.transitions.creation import ADVANCE_TRIGGER

# Index: triggers_pkey, one probe per partition. Cost: the triggers due within the horizon, at most `limit` per partition.
# Times are rounded up to be fired together: those of schedules as in `trigger_times`, future ones of retries and timers to 20 ms.
LOOK_AHEAD = f"""
SELECT o.partition_id,
       CASE WHEN t.kind = 'schedule' THEN {rounded("t.fire_at")}
            WHEN t.fire_at > (SELECT clock_timestamp()) THEN date_bin('20 ms', t.fire_at + interval '19999 microseconds', 'epoch')
            ELSE date_bin('20 ms', t.fire_at, 'epoch') END,
       t.spec_id, t.scheduled_at, t.jitter_us, t.limited, count(*), (SELECT clock_timestamp())
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT fire_at, kind, spec_id, scheduled_at, jitter_us, limited FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at >= %(since)s
      AND t.fire_at <= (SELECT clock_timestamp()) + %(horizon)s
      AND (%(written_since)s::xid IS NULL OR age(t.xmin) <= (SELECT age(%(written_since)s::xid)))
    ORDER BY t.fire_at LIMIT %(limit)s
) t
GROUP BY 1, 2, 3, 4, 5, 6
"""
# The oldest transaction whose writes a later statement may not see yet.
OLDEST_OPEN = "SELECT pg_snapshot_xmin(pg_current_snapshot())::xid::text"

# Index: triggers_pkey. Cost: the due triggers of these partitions. Returns which of FIRE, DUE_DAYS and LOCK_OVERLAP_TRIGGERS have work:
# planning any of them costs more than this query. Planning FIRE or FIRE_IDLE takes several times as long as firing a few
# triggers, so the transaction then gets generic plans; these statements lock no run (see CUSTOM_PLANS).
DUE_KINDS = """
SELECT coalesce(bool_or(kind = 'schedule' AND NOT limited), false), coalesce(bool_or(kind = 'run'), false),
       coalesce(bool_or(limited), false),
       CASE WHEN count(*) <= %(few)s THEN set_config('plan_cache_mode', 'force_generic_plan', true) END IS NOT NULL
FROM triggers WHERE partition_id = ANY(%(partitions)s) AND fire_at BETWEEN %(since)s AND %(now)s
"""


# Index: triggers_pkey. Cost: the due triggers of these partitions, up to twice `limit` of the kind `run` in each. Returns
# the days of their runs, the longest due first, each with its partitions and whether SEND has work on it.
DUE_DAYS = """
SELECT date_trunc('day', t.scheduled_at, 'UTC'), array_agg(DISTINCT o.partition_id), bool_or(NOT t.limited)
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT t.scheduled_at, t.fire_at, t.limited FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.kind = 'run'
    ORDER BY t.fire_at LIMIT 2 * %(limit)s
) t
GROUP BY 1 ORDER BY min(t.fire_at)
"""

# Index: triggers_pkey. Triggers of jobs with an overlap policy that FIRE_IDLE has left.
LOCK_OVERLAP_TRIGGERS = """
SELECT t.* FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT t.partition_id AS partition, t.job_id, t.scheduled_at, t.kind, t.fire_at, t.spec_id, t.job_version,
           t.jitter_us, t.attempt
    FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.limited
      AND (t.kind = 'schedule' OR ON_DAYS(t.scheduled_at))
    ORDER BY t.fire_at LIMIT %(limit)s
    FOR UPDATE SKIP LOCKED
) t
"""

# Index: jobs_pkey; in key order, like every statement that locks jobs.
LOCK_JOBS = f"""
SELECT j.partition_id, j.job_id, j.name, j.tier, j.task_kind, j.version,
       NOT j.paused AND j.deleted_at IS NULL AS active, j.overlap, j.max_running, j.queue_limit, j.namespace, j.pool,
       {LIMIT_KEY} AS limit_key, j.extras -> 'after' AS after, j.jitter_us, {JOB_ADMISSION_TARGET_SQL} AS target,
       j.definition ->> 'catchUp' AS catch_up
FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[])) AS k (partition_id, job_id)
  ON j.partition_id = k.partition_id AND j.job_id = k.job_id
ORDER BY j.partition_id, j.job_id FOR NO KEY UPDATE OF j
"""

_IS_ACTIVE = "(r.status IN ('queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0))"
# Index: runs_limited. Cost: the live runs of these jobs, bounded by max_running, queue_limit and the requested runs.
# Returns the columns of `overlap_firing._Live`.
COUNT_LIVE = f"""
SELECT r.partition_id, r.job_id, count(*) FILTER (WHERE {_IS_ACTIVE} AND is_requested),
       count(*) FILTER (WHERE {_IS_ACTIVE} AND NOT is_requested),
       count(*) FILTER (WHERE r.status = 'waiting' AND NOT is_requested),
       max(r.scheduled_at) FILTER (WHERE (r.status <> 'scheduled' OR r.attempt > 0) AND NOT is_requested),
       coalesce(array_agg(r.started_at) FILTER (WHERE {accounts.HAS_BEGUN} AND NOT is_requested), '{{}}'),
       min(r.scheduled_at) FILTER (WHERE r.origin = 'schedule' AND NOT {accounts.HAS_BEGUN} AND NOT is_requested),
       count(*) FILTER (WHERE {IS_UNBEGUN_BACKFILL})
FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
CROSS JOIN LATERAL {LIVE_RUNS_OF_JOB} r
CROSS JOIN LATERAL (SELECT {IS_REQUESTED}) AS kind (is_requested)
GROUP BY 1, 2
"""

READ_RUNS = f"""
SELECT r.partition_id, r.job_id, r.scheduled_at, r.status, {IS_REQUESTED}, r.origin = 'schedule',
       r.origin = 'backfill'
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
JOIN runs r USING (partition_id, job_id, scheduled_at)
WHERE ON_DAYS(r.scheduled_at) AND r.reason IS DISTINCT FROM 'job_paused'
"""

# Index: jobs_pkey. For runs that were skipped `now`; `store/notifications/events.py` reads the rows.
REPORT_SKIPPED = """
INSERT INTO job_events (partition_id, job_id, scheduled_at, source, namespace, created_at)
SELECT partition_id, job_id, scheduled_at, 'skip', namespace, %s
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
JOIN jobs USING (partition_id, job_id) WHERE extras ? 'notify' ON CONFLICT DO NOTHING
"""

NOTIFY_CANCEL = "SELECT pg_notify('tocsin_cancel', run) FROM unnest(%s::text[]) AS run"


QUEUE_FOR_PERMITS = """
INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank, requested_at)
SELECT * FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::text[], %s::int2[], %s::timestamptz[])
ON CONFLICT DO NOTHING
"""

ADVANCE_OVERLAP_TRIGGERS = f"""
UPDATE triggers t SET {ADVANCE_TRIGGER}
FROM (
    SELECT k.*, j.jitter_us AS job_jitter_us, j.updated_at
    FROM unnest(%s::int2[], %s::timestamptz[], %s::uuid[], %s::timestamptz[], %s::timestamptz[])
         AS k (partition_id, fire_at, job_id, scheduled_at, next)
    JOIN jobs j USING (partition_id, job_id)
) r
WHERE t.partition_id = r.partition_id AND t.fire_at = r.fire_at AND t.job_id = r.job_id
  AND t.scheduled_at = r.scheduled_at
"""

REMOVE_TRIGGERS = """
DELETE FROM triggers t
USING unnest(%s::int2[], %s::timestamptz[], %s::uuid[], %s::timestamptz[])
      AS k (partition_id, fire_at, job_id, scheduled_at)
WHERE t.partition_id = k.partition_id AND t.fire_at = k.fire_at AND t.job_id = k.job_id
  AND t.scheduled_at = k.scheduled_at
"""

INSERT_GAPS = """
INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version, reason, spec_id)
SELECT * FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::timestamptz[], %s::int8[], %s::bool[], %s::int4[],
                     %s::text[], %s::int8[])
ON CONFLICT DO NOTHING
"""
