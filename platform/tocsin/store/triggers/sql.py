"""Statements of the firing path, kept together. Parameters are named; `now` is the database's time.

Triggers before `since` are not read; see `beatshard/firing/scan_cursor.py`.

Triggers are joined by ctid inside one statement, after FOR UPDATE SKIP LOCKED has pinned them: this is the cheapest
join for the planner. The partition in the join condition adds no restriction; it keeps the join inside one partition.
A trigger that an edit changed between the statement's snapshot and the lock comes back with the newer `job_version`,
which does not match the job row of the snapshot: it is neither fired nor removed, and the next round handles it.

FIRE and SEND return runs and counts in one result, because a second statement would cost another round trip per batch.
Rows whose `kind` is `run` or `late` (on purpose) describe a run. In the others, `number` is how many triggers were `due`, `stale`,
`held`, `excluded` or left `gaps`; for `unplanned` triggers it is their spec, next to time, partition and
their jitter in `attempt`.

A run under a shared concurrency limit (its job has a concurrency key or a rate, or `teams` contains its namespace) is
inserted as `waiting`, with a row in `gate_queue`; `store/concurrency` releases it. `teams` may contain `*`, which means
every namespace.
"""

from tocsin.model.status import WORKFLOW_PAUSED
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.routing import POOL

_NO_RUN = ", ".join(["NULL"] * 8)  # the columns from `partition_id` on, in a row with a count

# Key of the concurrency limit for runs of job `j`; NULL for most jobs.
LIMIT_KEY = """CASE WHEN j.gate IS NOT NULL OR (%(teams)s::text[] && ARRAY['*', j.namespace] AND j.task_kind <> 'workflow')
                THEN j.namespace || '/' || coalesce(j.gate, '') END"""

# Index: triggers_pkey, one probe per partition. Cost: the triggers due within the horizon, at most `limit` per partition.
# A round of node, broker and worker costs as much as twenty runs in it, so times are rounded up to be fired together:
# those of schedules to 125 ms, which leaves whole seconds as they are, and future ones of retries and timers to 20 ms.
LOOK_AHEAD = """
SELECT o.partition_id,
       CASE WHEN t.kind = 'schedule' THEN date_bin('125 ms', t.fire_at + interval '124999 microseconds', 'epoch')
            WHEN t.fire_at > (SELECT clock_timestamp()) THEN date_bin('20 ms', t.fire_at + interval '19999 microseconds', 'epoch')
            ELSE date_bin('20 ms', t.fire_at, 'epoch') END,
       t.spec_id, t.scheduled_at, t.jitter_us, t.limited, count(*), (SELECT clock_timestamp())
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT fire_at, kind, spec_id, scheduled_at, jitter_us, limited FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at >= %(since)s
      AND t.fire_at <= (SELECT clock_timestamp()) + %(horizon)s
    ORDER BY t.fire_at LIMIT %(limit)s
) t
GROUP BY 1, 2, 3, 4, 5, 6
"""

# Index: triggers_pkey. Cost: the due triggers of these partitions. Returns which of FIRE, SEND and LOCK_OVERLAP_TRIGGERS have work:
# planning any of them costs more than this query. Planning FIRE or FIRE_IDLE takes several times as long as firing a few
# triggers, so the transaction then gets generic plans; these statements lock no run (see CUSTOM_PLANS).
DUE_KINDS = """
SELECT coalesce(bool_or(kind = 'schedule' AND NOT limited), false), coalesce(bool_or(kind = 'run' AND NOT limited), false),
       coalesce(bool_or(limited), false),
       CASE WHEN count(*) <= %(few)s THEN set_config('plan_cache_mode', 'force_generic_plan', true) END IS NOT NULL
FROM triggers WHERE partition_id = ANY(%(partitions)s) AND fire_at BETWEEN %(since)s AND %(now)s
"""


# Moves the trigger `t` to the time `r.next`. Times that were due at the job's last edit keep the trigger's jitter, which
# is added to the catch-up window: an edit that shortens the jitter must not make them late.
_ADVANCE = """scheduled_at = r.next,
        fire_at = CASE WHEN r.job_jitter_us = 0 THEN r.next ELSE r.next + jitter_of(r.job_id, r.next, r.job_jitter_us) END,
        jitter_us = CASE WHEN r.next > r.updated_at THEN r.job_jitter_us ELSE t.jitter_us END"""


def _planned_and_due(kind: str) -> str:
    """Return the queries `plan` and `due`, which locks the due triggers of schedules that match `kind`."""
    return f"""plan AS MATERIALIZED (
    SELECT * FROM unnest(
        %(spec_ids)s::int8[], %(scheduled_times)s::timestamptz[], %(fires)s::timestamptz[], %(nexts)s::timestamptz[],
        %(gap_firsts)s::timestamptz[], %(gap_lasts)s::timestamptz[], %(gap_counts)s::int8[], %(gap_caps)s::bool[],
        %(gap_reasons)s::text[], %(jitters)s::int8[]
    ) AS plan (spec_id, scheduled_at, fire, next, gap_first, gap_last, gap_count, gap_cap, gap_reason, jitter_us)
), due AS MATERIALIZED (
    SELECT t.* FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
    CROSS JOIN LATERAL (
        SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at, t.spec_id, t.job_version, t.jitter_us
        FROM triggers t
        WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.kind = 'schedule' AND {kind}
        ORDER BY t.fire_at LIMIT %(limit)s
        FOR UPDATE SKIP LOCKED
    ) t
)"""


# Index: triggers_pkey, jobs_pkey, runs_pkey of the day. Cost: one heap insert and one trigger update per run.
FIRE = f"""
WITH {_planned_and_due("NOT t.limited")}, ready AS MATERIALIZED (
    SELECT d.*, p.fire, p.next, p.gap_first, p.gap_last, p.gap_count, p.gap_cap, p.gap_reason,
           j.name, j.tier, j.namespace, j.pool, j.task_kind, j.version, {LIMIT_KEY} AS limit_key,
           j.jitter_us AS job_jitter_us, j.updated_at,
           d.job_version = j.version AND NOT j.paused AND j.deleted_at IS NULL AS fresh
    FROM due d
    JOIN plan p ON p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
    JOIN jobs j ON j.partition_id = d.partition_id AND j.job_id = d.job_id
), fired AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      reason, fired_at, created_at, account)
    SELECT partition_id, job_id, fire, CASE WHEN limit_key IS NULL THEN 'queued' ELSE 'waiting' END, 'schedule',
           (limit_key IS NULL)::int, version, tier, task_kind, CASE WHEN limit_key IS NOT NULL THEN 'limit' END,
           CASE WHEN limit_key IS NULL THEN %(now)s::timestamptz END, %(now)s,
           {accounts.jitter_wait("job_id", "fire", "jitter_us")}
    FROM ready WHERE fresh AND fire IS NOT NULL
    ON CONFLICT DO NOTHING
    RETURNING job_id
), held AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate)
    SELECT r.partition_id, r.job_id, r.fire, r.limit_key FROM ready r
    WHERE r.limit_key IS NOT NULL AND (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
    ON CONFLICT DO NOTHING
    RETURNING 1
), advanced AS (
    UPDATE triggers t SET {_ADVANCE}
    FROM ready r
    WHERE t.ctid = r.row AND t.partition_id = r.partition_id AND r.fresh AND r.next IS NOT NULL
), removed AS (
    DELETE FROM triggers t USING ready r
    WHERE t.ctid = r.row AND t.partition_id = r.partition_id
      AND (r.job_version < r.version OR (r.fresh AND r.next IS NULL))
    RETURNING r.fresh
), gap AS (
    INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version, reason, spec_id)
    SELECT partition_id, job_id, gap_first, gap_last, gap_count, gap_cap, version, gap_reason, spec_id
    FROM ready WHERE fresh AND gap_first IS NOT NULL
    ON CONFLICT DO NOTHING
    RETURNING reason
)
-- IS TRUE keeps the planner from choosing a nested-loop join when it expects few rows: the keys are hashed. Each job
-- has one such trigger.
SELECT 'run' AS kind, 1 AS number, r.fire AS scheduled_at, r.partition_id, r.job_id, 1 AS attempt, r.tier, r.task_kind, r.name,
       r.namespace, r.pool
FROM ready r WHERE r.limit_key IS NULL AND (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
UNION ALL
SELECT 'unplanned', d.spec_id, d.scheduled_at, d.partition_id, NULL, d.jitter_us, NULL, NULL, NULL, NULL, NULL
FROM due d WHERE NOT EXISTS (
    SELECT FROM plan p WHERE p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
) GROUP BY d.spec_id, d.scheduled_at, d.partition_id, d.jitter_us
UNION ALL
SELECT 'stale', count(*) FILTER (WHERE NOT fresh), NULL, {_NO_RUN} FROM removed
UNION ALL
SELECT CASE WHEN reason IS NULL THEN 'gaps' ELSE 'excluded' END, count(*), NULL, {_NO_RUN} FROM gap GROUP BY reason
UNION ALL
SELECT 'held', count(*), NULL, {_NO_RUN} FROM held
UNION ALL
SELECT 'due', count(*), NULL, {_NO_RUN} FROM due
"""

# Index: as FIRE, and runs_limited of each day. Fires the jobs with an overlap policy that have no live run, since every
# policy admits their next one; all other triggers stay for `overlap_firing`. The job is not locked: a lock orders a run
# that begins to wait and a run that ends, and here neither exists. OFFSET forces one look-up of job and runs per trigger.
FIRE_IDLE = f"""
WITH {_planned_and_due("t.limited")}, planned AS MATERIALIZED (
    SELECT d.*, p.fire, p.next, p.fire IS NOT NULL AND p.gap_first IS NULL AND (p.next <= %(now)s) IS NOT TRUE AS is_on_time
    FROM due d JOIN plan p ON p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
), ready AS MATERIALIZED (
    SELECT d.*, j.* FROM planned d CROSS JOIN LATERAL (
        SELECT j.name, j.tier, j.namespace, j.pool, j.task_kind, j.jitter_us AS job_jitter_us, j.updated_at FROM jobs j
        WHERE j.partition_id = d.partition_id AND j.job_id = d.job_id AND j.version = d.job_version
          AND NOT j.paused AND j.deleted_at IS NULL AND j.extras -> 'after' IS NULL AND {LIMIT_KEY} IS NULL OFFSET 0
    ) j
    WHERE d.is_on_time AND NOT EXISTS (
        SELECT FROM runs r WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id
        AND r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running') OFFSET 0)
), fired AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, limited,
                      fired_at, created_at, account)
    SELECT partition_id, job_id, fire, 'queued', 'schedule', 1, job_version, tier, task_kind, true, %(now)s, %(now)s,
           coalesce({accounts.jitter_wait("job_id", "fire", "jitter_us")}, '[]')
    FROM ready
    ON CONFLICT DO NOTHING
    RETURNING job_id
), advanced AS (
    UPDATE triggers t SET {_ADVANCE}
    FROM ready r WHERE t.ctid = r.row AND t.partition_id = r.partition_id AND r.next IS NOT NULL
), removed AS (
    DELETE FROM triggers t USING ready r WHERE t.ctid = r.row AND t.partition_id = r.partition_id AND r.next IS NULL
)
SELECT 'run' AS kind, 1 AS number, r.fire AS scheduled_at, r.partition_id, r.job_id, 1 AS attempt, r.tier, r.task_kind, r.name,
       r.namespace, r.pool
FROM ready r WHERE (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
UNION ALL
SELECT 'due', count(*), NULL, {_NO_RUN} FROM ready
"""

# An activity of a workflow has its own concurrency limits, not those of its workflow's job.
_LIMIT_KEY = f"""CASE WHEN r.own IS NULL THEN {LIMIT_KEY}
                  WHEN r.own ? 'gate' OR (%(teams)s::text[] && ARRAY['*', j.namespace] AND r.task_kind <> 'workflow')
                  THEN j.namespace || '/' || coalesce(r.own ->> 'gate', '') END"""

# Index: triggers_pkey; runs_pkey of the scheduled day. For retries, manual runs of jobs that allow overlap, and runs
# started by workflows. A run under a concurrency limit waits before its first attempt; a retry keeps its permit,
# and waits only for a rate.
# Activities wait as `scheduled`, so that their workflow can cancel them. Triggers and jobs are joined first: otherwise, while
# a day has no statistics yet, the planner would read all runs of a job for each trigger.
# A run whose workflow was paused has given up its permit, and has not begun its attempt.
_PAUSED = f"(r.error = '{WORKFLOW_PAUSED}' AND r.reason = 'handed_over') IS TRUE"
_IS_RATED_RETRY = """(r.started_at IS NOT NULL AND r.attempt < j.attempt AND r.task_kind <> 'workflow'
    AND CASE WHEN r.own IS NULL THEN j.has_rate ELSE r.own #>> '{concurrency,perMinute}' IS NOT NULL END)"""
_HELD = (
    f"({_LIMIT_KEY} IS NOT NULL AND (r.attempt = coalesce(r.past_attempts, 0) OR {_PAUSED} OR {_IS_RATED_RETRY})"
    " AND r.reason IS DISTINCT FROM 'limit')"
)
# The scheduled time of an activity or child is that of its workflow, and a redriven workflow keeps its first one.
# A retry is first, because the runs before it may be waiting for its permit.
_REQUESTED_AT = f"""CASE WHEN {_IS_RATED_RETRY} AND r.attempt > 0 THEN 'epoch' WHEN r.own IS NOT NULL THEN r.created_at
    WHEN r.task_kind = 'workflow' AND r.past_attempts IS NOT NULL AND r.origin <> 'backfill' THEN j.fire_at END"""


def _as_edited(attempt: str) -> str:
    """Return the assignments that give the run `r` the kind and the tier that its job `j` has now."""
    has_own_task = f"(r.changed_task IS NOT NULL OR (r.begun_task ->> 'attempt')::int4 = {attempt})"
    return f"""task_kind = CASE WHEN r.own IS NOT NULL OR {has_own_task} THEN r.task_kind ELSE j.task_kind END,
           release = CASE WHEN r.own IS NOT NULL OR {has_own_task} OR j.task_kind = 'workflow' THEN r.release END,
           tier = CASE WHEN r.own IS NOT NULL OR r.origin = 'backfill' THEN r.tier ELSE j.tier END"""


SEND = f"""
WITH due AS MATERIALIZED (
    SELECT t.* FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
    CROSS JOIN LATERAL (
        SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at, t.attempt, t.fire_at
        FROM triggers t
        WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.kind = 'run' AND NOT t.limited
        ORDER BY t.fire_at LIMIT %(limit)s
        FOR UPDATE SKIP LOCKED
    ) t
), asked AS MATERIALIZED (
    SELECT d.*, j.name, j.namespace, j.pool, j.gate, j.task_kind, j.tier,
           j.gate IS NOT NULL AND j.definition #>> '{{concurrency,perMinute}}' IS NOT NULL AS has_rate
    FROM due d JOIN jobs j ON j.partition_id = d.partition_id AND j.job_id = d.job_id
), sent AS (
    UPDATE runs r SET status = CASE WHEN NOT {_HELD} THEN 'queued'
                                    WHEN r.own IS NULL AND NOT {accounts.HAS_BEGUN} THEN 'waiting' ELSE 'scheduled' END,
           attempt = CASE WHEN {_HELD} THEN r.attempt - ({_PAUSED})::int ELSE j.attempt END,
           fired_at = CASE WHEN {_HELD} THEN r.fired_at ELSE %(now)s END,
           reason = CASE WHEN {_HELD} THEN 'limit' WHEN r.reason <> 'limit' THEN r.reason END,
           account = {accounts.appended(accounts.node_wait("j.fire_at"))}, {_as_edited("j.attempt")}
    FROM asked j
    WHERE r.partition_id = j.partition_id AND r.job_id = j.job_id AND r.scheduled_at = j.scheduled_at
      AND r.status = 'scheduled' AND r.reason IS DISTINCT FROM 'job_paused'
      AND (r.attempt = j.attempt - 1
           OR (r.attempt = j.attempt AND r.reason IN ('handed_over', 'polling', 'sleeping', 'limit')))
    RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.status, j.name, j.namespace,
              {accounts.IS_LATE_ON_PURPOSE} AS is_late,
              {POOL} AS pool, {_LIMIT_KEY} AS limit_key, {_REQUESTED_AT} AS requested_at,
              CASE WHEN r.own IS NOT NULL OR r.task_kind = 'workflow' OR r.started_at IS NOT NULL
                        OR {accounts.WAS_PAUSED} THEN j.fire_at END AS due_at
), held AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, requested_at, due_at)
    SELECT partition_id, job_id, scheduled_at, limit_key, requested_at, due_at FROM sent WHERE status <> 'queued'
    ON CONFLICT DO NOTHING
    RETURNING 1
), removed AS (
    DELETE FROM triggers t USING due d WHERE t.ctid = d.row AND t.partition_id = d.partition_id RETURNING 1
)
SELECT CASE WHEN is_late THEN 'late' ELSE 'run' END AS kind, 1 AS number, scheduled_at, partition_id, job_id,
       attempt, tier, task_kind, name, namespace, pool
FROM sent WHERE status = 'queued'
UNION ALL
SELECT 'held', count(*), NULL, {_NO_RUN} FROM held
UNION ALL
SELECT 'due', count(*), NULL, {_NO_RUN} FROM due
"""

# Index: triggers_pkey. Triggers of jobs with an overlap policy that FIRE_IDLE has left.
LOCK_OVERLAP_TRIGGERS = """
SELECT t.* FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT t.partition_id AS partition, t.job_id, t.scheduled_at, t.kind, t.fire_at, t.spec_id, t.job_version,
           t.jitter_us, t.attempt
    FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.limited
    ORDER BY t.fire_at LIMIT %(limit)s
    FOR UPDATE SKIP LOCKED
) t
"""

# Index: jobs_pkey; in key order, like every statement that locks jobs.
LOCK_JOBS = f"""
SELECT j.partition_id, j.job_id, j.name, j.tier, j.task_kind, j.version,
       NOT j.paused AND j.deleted_at IS NULL AS active, j.overlap, j.max_running, j.queue_limit, j.namespace, j.pool,
       {LIMIT_KEY} AS limit_key, j.extras -> 'after' AS after
FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[])) AS k (partition_id, job_id)
  ON j.partition_id = k.partition_id AND j.job_id = k.job_id
ORDER BY j.partition_id, j.job_id FOR NO KEY UPDATE OF j
"""

# Whether the run `r` repeats a failure, which has left the list of failures for it.
_IS_REPAIR = "(r.past_attempts IS NOT NULL OR (r.origin = 'rerun' AND r.task_kind = 'workflow'))"
# Index: runs_limited of each day. Cost: the live runs of these jobs, bounded by max_running, queue_limit and the repairs.
# Returns the number of active runs; and without repairs, that of waiting runs and the scheduled time of the newest run;
# and the start times of the runs that have begun.
COUNT_LIVE = f"""
SELECT r.partition_id, r.job_id,
       count(*) FILTER (WHERE r.status IN ('queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0)),
       count(*) FILTER (WHERE r.status = 'waiting' AND NOT {_IS_REPAIR}),
       max(r.scheduled_at) FILTER (WHERE (r.status <> 'scheduled' OR r.attempt > 0) AND NOT {_IS_REPAIR}),
       coalesce(array_agg(r.started_at) FILTER (WHERE {accounts.HAS_BEGUN}), '{{}}')
FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id
WHERE r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running')
GROUP BY 1, 2
"""

READ_RUNS = f"""
SELECT r.partition_id, r.job_id, r.scheduled_at, r.status, {_IS_REPAIR}
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
JOIN runs r USING (partition_id, job_id, scheduled_at)
WHERE r.reason IS DISTINCT FROM 'job_paused'
"""

# These runs always have an account, so that one without entries is known not to have waited.
INSERT_OVERLAP_RUNS = f"""
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, limited,
                  fired_at, finished_at, reason, created_at, account)
SELECT k.partition_id, k.job_id, k.scheduled_at, k.status, 'schedule', (k.status IN ('queued', 'scheduled'))::int, k.version, k.tier,
       k.task_kind, true, CASE WHEN k.status = 'queued' THEN %(now)s END,
       CASE WHEN k.status = 'skipped' THEN %(now)s END, k.reason, %(now)s,
       coalesce({accounts.jitter_wait("k.job_id", "k.scheduled_at", "k.jitter_us")}, '[]')
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(statuses)s::text[],
            %(reasons)s::text[], %(versions)s::int4[], %(tiers)s::text[], %(kinds)s::text[], %(jitters)s::int8[])
     AS k (partition_id, job_id, scheduled_at, status, reason, version, tier, task_kind, jitter_us)
ON CONFLICT DO NOTHING
RETURNING partition_id, job_id, scheduled_at, attempt, tier, task_kind, status
"""

UPDATE_OVERLAP_RUNS = f"""
UPDATE runs r SET status = k.status, reason = k.reason, attempt = CASE WHEN k.status IN ('queued', 'scheduled') THEN coalesce(r.past_attempts, 0) + 1 ELSE 0 END,
       fired_at = CASE WHEN k.status = 'queued' THEN %(now)s ELSE r.fired_at END,
       finished_at = CASE WHEN k.status = 'skipped' THEN %(now)s END,
       account = coalesce(r.account, '[]') || coalesce({accounts.wait("overlap", "k.fire_at", "r.status = 'waiting'")}, '[]')
                 || coalesce({accounts.node_wait("k.fire_at")}, '[]'),
       {_as_edited("coalesce(r.past_attempts, 0) + 1")}
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(statuses)s::text[],
            %(reasons)s::text[], %(fire_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at, status, reason, fire_at)
JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
  AND r.status IN ('scheduled', 'waiting')
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.status
"""

# Index: runs_limited of each day. Policy `cancel_running`: ends all runs before the newest one, except repairs. A run
# that no worker executes ends immediately; others are asked to end, and keep this reason when they do. A remaining trigger
# has no effect.
REPLACE = f"""
WITH others AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at,
           r.status = 'running' AND starts_with(r.lease_owner, 'callback:') IS NOT TRUE AS asked
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(newest)s::timestamptz[]) AS k (partition_id, job_id, newest)
    JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at < k.newest
    WHERE r.limited AND (r.status IN ('waiting', 'queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0))
      AND NOT {_IS_REPAIR}
    ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
)
UPDATE runs r SET cancel_requested = true, status = CASE WHEN o.asked THEN r.status WHEN r.status = 'waiting' THEN 'skipped' ELSE 'cancelled' END,
       reason = CASE WHEN o.asked AND r.cancel_requested THEN r.reason ELSE 'replaced' END,
       finished_at = CASE WHEN NOT o.asked THEN %(now)s::timestamptz END,
       lease_token = CASE WHEN o.asked THEN r.lease_token END, lease_expires_at = CASE WHEN o.asked THEN r.lease_expires_at END,
       deadline_at = CASE WHEN o.asked THEN r.deadline_at END, sent_secrets = CASE WHEN o.asked THEN r.sent_secrets END
FROM others o
WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND r.scheduled_at = o.scheduled_at
RETURNING r.job_id, r.scheduled_at, o.asked
"""

# Index: runs_limited of each day. Policy `skip`: ends the oldest run that waits for a worker's return, as that worker
# would end a missed one.
DROP_OLDEST = f"""
UPDATE runs x SET status = 'skipped', reason = 'replaced', attempt = 1, error = %(error)s, finished_at = %(now)s
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) AS k (partition_id, job_id), LATERAL (
    SELECT min(r.scheduled_at) AS scheduled_at FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.limited AND r.status = 'waiting' AND r.origin = 'schedule' AND NOT {_IS_REPAIR} GROUP BY r.job_id
) oldest
WHERE x.partition_id = k.partition_id AND x.job_id = k.job_id AND x.scheduled_at = oldest.scheduled_at
"""

NOTIFY_CANCEL = "SELECT pg_notify('tocsin_cancel', run) FROM unnest(%s::text[]) AS run"

# Index: runs_pkey of the day. A run that waits for upstream jobs has no trigger; see `store/dependencies`.
HOLD_BACK = f"""
WITH run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, limited,
                      reason, upstreams, created_at, account)
    VALUES (%(partition)s, %(job)s, %(at)s, 'scheduled', 'schedule', 0, %(version)s, %(tier)s, %(kind)s, %(has_overlap_policy)s,
            'upstream', %(upstreams)s, %(now)s,
            {accounts.jitter_wait("%(job)s::uuid", "%(at)s::timestamptz", "%(jitter)s::int8")})
    ON CONFLICT DO NOTHING RETURNING partition_id, job_id, scheduled_at
)
INSERT INTO upstream_waits (partition_id, job_id, scheduled_at, namespace, since, names, any_outcome, give_up_at)
SELECT partition_id, job_id, scheduled_at, %(namespace)s, %(since)s, %(names)s, %(any_outcome)s, %(now)s + %(wait)s FROM run
RETURNING 1
"""

QUEUE_FOR_PERMITS = """
INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate)
SELECT * FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::text[]) ON CONFLICT DO NOTHING
"""

ADVANCE_OVERLAP_TRIGGERS = f"""
UPDATE triggers t SET {_ADVANCE}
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
