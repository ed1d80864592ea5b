"""Statements that create runs. `now` is the database's time.

The firing statements join triggers by ctid, after FOR UPDATE SKIP LOCKED has pinned them: this is the cheapest
join for the planner. The partition in the join condition adds no restriction; it keeps the join inside one partition.
A trigger that an edit changed between the statement's snapshot and the lock comes back with the newer `job_version`,
which does not match the job row of the snapshot: it is neither fired nor removed, and the next round handles it.
Triggers before `since` are not read; see `beatshard/firing/scan_cursor.py`.

FIRE and `queueing.SEND` return runs and counts in one result, because a second statement would cost another round trip.
Rows whose `kind` is `run` or `late` (on purpose) describe a run. In the others, `number` is how many triggers were `due`, `stale`,
`held`, `excluded` or left `gaps`; for `unplanned` triggers it is their spec, next to time, partition and
their jitter in `attempt`.

A run under a shared concurrency limit (its job has a concurrency key or a rate, or `teams` contains its namespace) is
inserted as `waiting`, with a row in `gate_queue`; `store/concurrency` releases it.
"""

from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.routing import LIMIT_KEY, rank_of
from tocsin.store.run_sql.targets import JOB_ADMISSION_TARGET_SQL
from tocsin.store.shards.wakeups import START_CHANNEL

NO_RUN = ", ".join(["NULL"] * 9)  # the columns from `partition_id` on, in a row with a count
# Moves the trigger `t` to the time `r.next`. Times that were due at the job's last edit keep the trigger's jitter, which
# is added to the catch-up window: an edit that shortens the jitter must not make them late.
ADVANCE_TRIGGER = """scheduled_at = r.next,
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


_INSERT_READY = f"""
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      reason, fired_at, created_at, account)
    SELECT partition_id, job_id, fire, CASE WHEN limit_key IS NULL THEN 'queued' ELSE 'waiting' END, 'schedule',
           (limit_key IS NULL)::int, version, tier, task_kind, CASE WHEN limit_key IS NOT NULL THEN 'limit' END,
           CASE WHEN limit_key IS NULL THEN %(now)s::timestamptz END, %(now)s,
           {accounts.jitter_wait("job_id", "fire", "jitter_us")}
    FROM ready WHERE fresh AND fire IS NOT NULL
    ON CONFLICT DO NOTHING
    RETURNING job_id"""

# Index: triggers_pkey, jobs_pkey, runs_pkey of the day. Cost: one heap insert and one trigger update per run.
FIRE = f"""
WITH {_planned_and_due("NOT t.limited")}, ready AS MATERIALIZED (
    SELECT d.*, p.fire, p.next, p.gap_first, p.gap_last, p.gap_count, p.gap_cap, p.gap_reason,
           j.name, j.tier, j.namespace, j.pool, j.task_kind, j.version, {LIMIT_KEY} AS limit_key,
           j.jitter_us AS job_jitter_us, j.updated_at, {JOB_ADMISSION_TARGET_SQL} AS target,
           d.job_version = j.version AND NOT j.paused AND j.deleted_at IS NULL AS fresh
    FROM due d
    JOIN plan p ON p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
    JOIN jobs j ON j.partition_id = d.partition_id AND j.job_id = d.job_id
), fired AS ({_INSERT_READY}
), held AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank)
    SELECT r.partition_id, r.job_id, r.fire, r.limit_key, {rank_of("r.tier")} FROM ready r
    WHERE r.limit_key IS NOT NULL AND (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
    ON CONFLICT DO NOTHING
    RETURNING 1
), advanced AS (
    UPDATE triggers t SET {ADVANCE_TRIGGER}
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
       r.namespace, r.pool, r.target
FROM ready r WHERE r.limit_key IS NULL AND (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
UNION ALL
SELECT 'unplanned', d.spec_id, d.scheduled_at, d.partition_id, NULL, d.jitter_us, NULL, NULL, NULL, NULL, NULL, NULL
FROM due d WHERE NOT EXISTS (
    SELECT FROM plan p WHERE p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
) GROUP BY d.spec_id, d.scheduled_at, d.partition_id, d.jitter_us
UNION ALL
SELECT 'stale', count(*) FILTER (WHERE NOT fresh), NULL, {NO_RUN} FROM removed
UNION ALL
SELECT CASE WHEN reason IS NULL THEN 'gaps' ELSE 'excluded' END, count(*), NULL, {NO_RUN} FROM gap GROUP BY reason
UNION ALL
SELECT 'held', count(*), NULL, {NO_RUN} FROM held
UNION ALL
SELECT 'due', count(*), NULL, {NO_RUN} FROM due
"""

# Index: as FIRE. Follows FIRE for the triggers that are still due: `plan` has a row for each of their missed times, and
# none with a gap or without a next time. A trigger whose jitter an edit has changed is left to FIRE. The rows `advanced`
# have the keys that the triggers had, in the form of `unplanned`.
FIRE_MISSED = f"""
WITH {_planned_and_due("NOT t.limited")}, missed AS MATERIALIZED (
    SELECT d.*, p.fires, p.next, j.* FROM due d
    JOIN (SELECT spec_id, scheduled_at, jitter_us, array_agg(fire) AS fires, max(next) AS next FROM plan GROUP BY 1, 2, 3) p
      USING (spec_id, scheduled_at, jitter_us)
    CROSS JOIN LATERAL (
        SELECT j.name, j.tier, j.namespace, j.pool, j.task_kind, {LIMIT_KEY} AS limit_key, j.jitter_us AS job_jitter_us,
               j.updated_at, {JOB_ADMISSION_TARGET_SQL} AS target
        FROM jobs j WHERE j.partition_id = d.partition_id AND j.job_id = d.job_id AND j.jitter_us = d.jitter_us
          AND d.job_version = j.version AND j.deleted_at IS NULL AND NOT j.paused OFFSET 0
    ) j
), ready AS MATERIALIZED (
    SELECT partition_id, job_id, unnest(fires) AS fire, jitter_us, job_version AS version, true AS fresh, name, tier,
           namespace, pool, task_kind, limit_key, target
    FROM missed
), fired AS ({_INSERT_READY}, scheduled_at
), created AS MATERIALIZED (
    SELECT * FROM ready r WHERE ((r.job_id, r.fire) IN (SELECT job_id, scheduled_at FROM fired)) IS TRUE
), held AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank)
    SELECT partition_id, job_id, fire, limit_key, {rank_of("tier")} FROM created WHERE limit_key IS NOT NULL
    ON CONFLICT DO NOTHING
    RETURNING 1
), advanced AS (
    UPDATE triggers t SET {ADVANCE_TRIGGER}
    FROM missed r WHERE t.ctid = r.row AND t.partition_id = r.partition_id
)
SELECT 'run' AS kind, 1 AS number, fire AS scheduled_at, partition_id, job_id, 1 AS attempt, tier, task_kind, name, namespace,
       pool, target
FROM created WHERE limit_key IS NULL
UNION ALL
SELECT 'advanced', spec_id, scheduled_at, partition_id, NULL, jitter_us, NULL, NULL, NULL, NULL, NULL, NULL
FROM missed GROUP BY spec_id, scheduled_at, partition_id, jitter_us
UNION ALL
SELECT 'held', count(*), NULL, {NO_RUN} FROM held
UNION ALL
SELECT 'due', count(*), NULL, {NO_RUN} FROM ready
"""

# Whether the job of the trigger `d` has no run that counts for its overlap policy.
_IS_IDLE = """NOT EXISTS (
        SELECT FROM live_runs r WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id
        AND r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running') OFFSET 0)"""
_ADVANCE_READY = f"""advanced AS (
    UPDATE triggers t SET {ADVANCE_TRIGGER}
    FROM ready r WHERE t.ctid = r.row AND t.partition_id = r.partition_id AND r.next IS NOT NULL
), removed AS (
    DELETE FROM triggers t USING ready r WHERE t.ctid = r.row AND t.partition_id = r.partition_id AND r.next IS NULL
)"""

# Index: as FIRE, and runs_limited. Fires the jobs with an overlap policy that have no live run, since every
# policy admits their next one; all other triggers stay for `overlap_firing`. The job is not locked: a lock orders a run
# that begins to wait and a run that ends, and here neither exists. OFFSET forces one look-up of job and runs per trigger.
FIRE_IDLE = f"""
WITH {_planned_and_due("t.limited")}, planned AS MATERIALIZED (
    SELECT d.*, p.fire, p.next, p.fire IS NOT NULL AND p.gap_first IS NULL AND (p.next <= %(now)s) IS NOT TRUE AS is_on_time
    FROM due d JOIN plan p ON p.spec_id = d.spec_id AND p.scheduled_at = d.scheduled_at AND p.jitter_us = d.jitter_us
), ready AS MATERIALIZED (
    SELECT d.*, j.* FROM planned d CROSS JOIN LATERAL (
        SELECT j.name, j.tier, j.namespace, j.pool, j.task_kind, j.jitter_us AS job_jitter_us, j.updated_at,
               {JOB_ADMISSION_TARGET_SQL} AS target
        FROM jobs j
        WHERE j.partition_id = d.partition_id AND j.job_id = d.job_id AND j.version = d.job_version
          AND NOT j.paused AND j.deleted_at IS NULL AND j.extras -> 'after' IS NULL AND {LIMIT_KEY} IS NULL OFFSET 0
    ) j
    WHERE d.is_on_time AND {_IS_IDLE}
), fired AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, limited,
                      fired_at, created_at, account)
    SELECT partition_id, job_id, fire, 'queued', 'schedule', 1, job_version, tier, task_kind, true, %(now)s, %(now)s,
           coalesce({accounts.jitter_wait("job_id", "fire", "jitter_us")}, '[]')
    FROM ready
    ON CONFLICT DO NOTHING
    RETURNING job_id
), {_ADVANCE_READY}
SELECT 'run' AS kind, 1 AS number, r.fire AS scheduled_at, r.partition_id, r.job_id, 1 AS attempt, r.tier, r.task_kind, r.name,
       r.namespace, r.pool, r.target
FROM ready r WHERE (r.job_id IN (SELECT f.job_id FROM fired f)) IS TRUE
UNION ALL
SELECT 'due', count(*), NULL, {NO_RUN} FROM ready
"""

# Index: runs_pkey of the day. For the triggers that FIRE_IDLE has left. These runs always have an account,
# so that one without entries is known not to have waited.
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

# Inserts the rows of `new_run`, at most one for each job; `started` has those whose scheduled time was free. A run
# with a `limit_key` joins the queue of its limit here: nodes fire partitions in any order, so a later start could
# overtake it. `store/group_commit` shares this part. Index: runs_pkey of the day.
START_PARTS = f"""
run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      limited, created_at, rerun_of, changed_task, start_key, reason, account)
    SELECT partition_id, job_id, scheduled_at, 'scheduled', origin, 0, version, tier, task_kind, has_overlap_policy,
           at, rerun_of, task, start_key, CASE WHEN limit_key IS NOT NULL AND delayed_to IS NULL THEN 'limit' END,
           {accounts.delay("delayed_to")}
    FROM new_run ON CONFLICT DO NOTHING RETURNING job_id
), started AS MATERIALIZED (
    SELECT *, limit_key IS NOT NULL AND delayed_to IS NULL AS is_queued
    FROM new_run WHERE (job_id IN (SELECT job_id FROM run)) IS TRUE
), run_trigger AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, coalesce(delayed_to, at), job_id, scheduled_at, 'run', version, 1, has_overlap_policy
    FROM started WHERE NOT is_queued
), queued AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank)
    SELECT partition_id, job_id, scheduled_at, limit_key, {rank_of("tier")} FROM started WHERE is_queued
)"""

# One statement, because callers wait for the run to start: the run, its trigger, and the notifications for the
# partition's owner and for workers. Returns nothing if a run already has this scheduled time.
START = f"""
WITH new_run (partition_id, job_id, scheduled_at, at, origin, version, tier, task_kind, has_overlap_policy, rerun_of,
              task, delayed_to, limit_key, start_key) AS (
    VALUES (%(partition)s::int2, %(job)s::uuid, %(scheduled_at)s::timestamptz, %(now)s::timestamptz, %(origin)s,
            %(version)s::int4, %(tier)s, %(kind)s, %(has_overlap_policy)s::bool, %(rerun_of)s::timestamptz, %(task)s::json,
            %(delayed_to)s::timestamptz, %(limit_key)s::text, NULL::text)
), {START_PARTS}
SELECT pg_notify('tocsin', %(hint)s),
       CASE WHEN %(start)s::text IS NOT NULL THEN pg_notify('{START_CHANNEL}', %(start)s) END
FROM started
"""

# Index: runs_pkey of the scheduled days. Inserts activities and children of workflows as runs; after STORE_TASKS, in the same
# transaction. Those with a token are executed by the worker of their workflow, the others are queued.
# The hidden job lacks the workflow's arguments, which each claim of a child would have to decompress.
START_CHILDREN = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), children AS MATERIALIZED (
    SELECT r.partition_id, a.job_id, r.scheduled_at + (a.own ->> 'seq')::int8 * interval '1 microsecond' AS scheduled_at,
           r.job_id AS of_job, r.own ->> 'pool' AS pool, r.own ->> 'owner' AS owner, r.own -> 'labels' AS labels, r.job_version,
           coalesce(a.own ->> 'tier', r.tier) AS tier, a.own, a.token, a.attempt, a.large_task,
           (SELECT now FROM clock) + nullif((a.own ->> 'delaySec')::float8, 0) * interval '1 second' AS delayed_to,
           coalesce(r.kept_time, r.stands_for) AS kept_time
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(own_jobs)s::uuid[], %(owns)s::jsonb[],
                %(own_tokens)s::uuid[], %(own_attempts)s::int4[], %(large_tasks)s::json[])
         AS a (partition_id, of_job, of_scheduled_at, job_id, own, token, attempt, large_task)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.of_job AND r.scheduled_at = a.of_scheduled_at
    WHERE ON_DAYS(r.scheduled_at)
), hidden AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, labels, definition, task_kind, tier, pool, timeout_us, overlap,
                      max_running, queue_limit, deleted_at)
    SELECT j.partition_id, w.job_id, j.namespace, j.name, coalesce(w.owner, j.owner),
           j.labels || coalesce(w.labels, '{{}}'), j.definition #- '{{task,workflow,args}}' #- '{{task,workflow,kwargs}}',
           'workflow', j.tier, coalesce(w.pool, j.pool), j.timeout_us, 'allow', j.max_running, j.queue_limit, c.now
    FROM (SELECT DISTINCT ON (job_id) partition_id, job_id, of_job, owner, labels, pool FROM children) w
    JOIN jobs j ON j.partition_id = w.partition_id AND j.job_id = w.of_job, clock c
    WHERE NOT EXISTS (SELECT FROM jobs h WHERE h.partition_id = w.partition_id AND h.job_id = w.job_id OFFSET 0)
    ON CONFLICT DO NOTHING
), known AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort) SELECT DISTINCT partition_id, job_id, 'hidden' FROM children
    ON CONFLICT DO NOTHING
), lost AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, finished_at, reason, error)
    SELECT partition_id, job_id, scheduled_at, attempt - 1, c.now, 'lease_expired', 'the worker of its workflow died while it had this activity'
    FROM children, clock c WHERE attempt > 1 ON CONFLICT DO NOTHING
), due AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
    SELECT partition_id, coalesce(delayed_to, c.now), job_id, scheduled_at, 'run', job_version, attempt
    FROM children, clock c WHERE token IS NULL
    ON CONFLICT DO NOTHING
)
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own, created_at,
                  release, lease_owner, lease_token, lease_expires_at, started_at, attempt_started_at, deadline_at, kept_time,
                  labels, account, changed_task)
SELECT w.partition_id, w.job_id, w.scheduled_at, CASE WHEN w.token IS NULL THEN 'scheduled' ELSE 'running' END, 'workflow',
       w.attempt - (w.token IS NULL)::int, w.job_version, w.tier, (SELECT jsonb_object_keys(w.own -> 'task') LIMIT 1),
       w.own - 'release', c.now, w.own ->> 'release',
       CASE WHEN w.token IS NOT NULL THEN %(owner)s END, w.token,
       s.at + least(%(lease)s, (w.own #>> '{{task,activity,leaseSec}}')::float8 * interval '1 second'), s.at, s.at,
       s.at + (w.own ->> 'timeoutSec')::float8 * interval '1 second', w.kept_time, w.own -> 'labels',
       {accounts.delay("w.delayed_to")}, w.large_task
FROM children w, clock c, LATERAL (SELECT CASE WHEN w.token IS NOT NULL THEN c.now END AS at) s
"""

# Index: jobs_pkey, runs_pkey of the days. Requested runs of one job, with their triggers. Returns the times in the keys
# that were free.
START_REQUESTED = """
WITH run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      limited, stands_for, rerun_of, created_at)
    SELECT j.partition_id, j.job_id, k.at, 'scheduled', %(by)s, 0, j.version,
           CASE %(by)s::text WHEN 'backfill' THEN 'batch' ELSE j.tier END, j.task_kind, j.overlap <> 'allow',
           k.stands_for, k.rerun_of, %(now)s
    FROM jobs j, unnest(%(times)s::timestamptz[], %(stands_for)s::timestamptz[], %(rerun_of)s::timestamptz[])
         AS k (at, stands_for, rerun_of)
    WHERE j.partition_id = %(partition)s AND j.job_id = %(job)s
    ON CONFLICT DO NOTHING RETURNING scheduled_at, job_version, limited
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT %(partition)s, %(now)s, %(job)s, scheduled_at, 'run', job_version, 1, limited FROM run RETURNING scheduled_at
"""

# A run of a channel, as START creates it; older clients know no other origin for such a run. Index: jobs_pkey, runs_pkey.
START_NOTIFICATION = """
WITH job AS (
    SELECT * FROM jobs WHERE partition_id = %(partition)s AND job_id = %(job)s AND deleted_at IS NULL FOR SHARE
), run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      limited, is_notification)
    SELECT partition_id, job_id, %(at)s, 'scheduled', 'manual', 0, version, tier, task_kind, overlap <> 'allow', true
    FROM job
    ON CONFLICT DO NOTHING
    RETURNING *
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, 1, limited FROM run
"""

# Index: runs_pkey of the day. A run that another scheduler has executed.
RECORD_SENT = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, reason, error,
                  fired_at, started_at, attempt_started_at, finished_at)
VALUES (%(partition)s, %(job)s, %(at)s, %(status)s, 'schedule', 1, %(version)s, %(tier)s, %(kind)s, %(reason)s, %(error)s,
        %(at)s, %(at)s, %(at)s, greatest(clock_timestamp(), %(at)s))
"""

# The following have the placeholders of SQLAlchemy.

# A run that answers a query to a workflow that has ended.
# The workflow's run is locked, so the numbers of these runs follow each other. Index: runs_pkey, jobs_pkey.
START_QUERY = """
WITH asked AS MATERIALIZED (
    SELECT j.*, r.job_version, r.tier AS run_tier, coalesce(r.own ->> 'pool', j.pool) AS run_pool,
           coalesce(r.own, j.definition) #>> '{task,workflow,name}' AS function
    FROM runs r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
    WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = :scheduled_at
), question AS (
    INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, kind, item, data)
    VALUES (:part, :job, :scheduled_at, 'query', :item, CAST(:data AS jsonb))
), hidden AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, labels, definition, task_kind, tier, pool,
                      timeout_us, overlap, max_running, queue_limit, deleted_at)
    SELECT partition_id, :own_job, namespace, name, owner, labels, definition, 'workflow', tier, run_pool,
           timeout_us, 'allow', max_running, queue_limit, clock_timestamp() FROM asked ON CONFLICT DO NOTHING
), known AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort) VALUES (:part, :own_job, 'hidden') ON CONFLICT DO NOTHING
)
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own)
SELECT partition_id, :own_job, coalesce(
           (SELECT max(r.scheduled_at) FROM runs r
            WHERE r.partition_id = :part AND r.job_id = :own_job AND ON_DAYS(r.scheduled_at)),
           :scheduled_at
       ) + interval '1 microsecond', 'scheduled', 'manual', 0, job_version, run_tier, 'workflow',
       jsonb_build_object(
           'task', jsonb_build_object('workflow', jsonb_build_object(
               'name', CAST(:name AS text), 'args', jsonb_build_array(CAST(:run AS text), function))),
           'timeoutSec', CAST(:timeout AS int), 'retryPolicy', '{}'::jsonb,
           'startBy', clock_timestamp() + CAST(:give_up AS interval))
FROM asked RETURNING scheduled_at, job_version
"""

# Index: runs_pkey, jobs_pkey. The run that continues a detached child after a reset.
CONTINUE_DETACHED = """
WITH hidden AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, labels, definition, task_kind, tier, pool,
                      timeout_us, overlap, max_running, queue_limit, deleted_at)
    SELECT partition_id, :new_job, namespace, name, owner, labels, definition, 'workflow', tier, pool,
           timeout_us, 'allow', max_running, queue_limit, clock_timestamp()
    FROM jobs WHERE partition_id = :part AND job_id = :job ON CONFLICT DO NOTHING
), known AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort) VALUES (:part, :new_job, 'hidden') ON CONFLICT DO NOTHING
)
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own,
                  changed_task)
SELECT partition_id, :new_job, :new, 'scheduled', origin, 0, job_version, tier, task_kind,
       jsonb_set(own, '{task,workflow,runId}', to_jsonb(CAST(:old AS text))), changed_task
FROM runs WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at
RETURNING job_version
"""
