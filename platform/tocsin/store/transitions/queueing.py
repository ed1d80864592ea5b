"""Statements that take a waiting run towards a worker.

Only a node's firing thread queues runs, except for SEND_NOTIFIED.
"""

from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.overlap_queue import IS_UNBEGUN_BACKFILL
from tocsin.store.run_sql.routing import LIMIT_KEY, MESSAGE_COLUMNS, TICKET, rank_of
from tocsin.store.transitions.creation import NO_RUN

# An activity of a workflow has its own concurrency limits, not those of its workflow's job.
_LIMIT_KEY = f"""CASE WHEN r.own IS NULL THEN {LIMIT_KEY}
                  WHEN r.own ? 'gate' OR (%(teams)s::text[] && ARRAY['*', j.namespace] AND r.task_kind <> 'workflow')
                  THEN j.namespace || '/' || coalesce(r.own ->> 'gate', '') END"""
# A run whose workflow was paused has given up its permit, and has not begun its attempt.
_PAUSED = "r.suspension IS NOT DISTINCT FROM 'pause'"
_IS_RATED_RETRY = """(r.started_at IS NOT NULL AND r.attempt < j.attempt AND r.task_kind <> 'workflow'
    AND CASE WHEN r.own IS NULL THEN j.has_rate ELSE r.own #>> '{concurrency,perMinute}' IS NOT NULL END)"""
_HELD = (
    f"({_LIMIT_KEY} IS NOT NULL AND (r.attempt = coalesce(r.past_attempts, 0) OR {_PAUSED} OR {_IS_RATED_RETRY})"
    " AND r.reason IS DISTINCT FROM 'limit')"
)

# A retry is first, because the runs before it may be waiting for its permit.
_IS_NEXT_RETRY = f"{_IS_RATED_RETRY} AND r.attempt > 0"
# The place of the run `r` in the queue for permits; NULL stands for its scheduled time. The scheduled time of an
# activity or child is that of its workflow, and a redriven workflow keeps its first one.
_REQUESTED_AT = f"""CASE WHEN r.own IS NOT NULL THEN r.created_at
    WHEN r.task_kind = 'workflow' AND r.past_attempts IS NOT NULL AND r.origin <> 'backfill' THEN {accounts.DUE_AT} END"""


def _as_edited(attempt: str) -> str:
    """Return the assignments that give the run `r` the kind and the tier that its job `j` has now."""
    has_own_task = f"(r.changed_task IS NOT NULL OR (r.begun_task ->> 'attempt')::int4 = {attempt})"
    return f"""task_kind = CASE WHEN r.own IS NOT NULL OR {has_own_task} THEN r.task_kind ELSE j.task_kind END,
           release = CASE WHEN r.own IS NOT NULL OR {has_own_task} OR j.task_kind = r.task_kind THEN r.release END,
           tier = CASE WHEN r.own IS NOT NULL OR r.origin = 'backfill' THEN r.tier ELSE j.tier END"""


# Index: triggers_pkey; runs_pkey of the scheduled day. For retries, manual runs of jobs that allow overlap, and runs
# started by workflows. A run under a concurrency limit waits before its first attempt; a retry keeps its permit,
# and waits only for a rate.
# Activities wait as `scheduled`, so that their workflow can cancel them. Triggers and jobs are joined first: otherwise, while
# a day has no statistics yet, the planner would read all runs of a job for each trigger. The CASE keeps it from
# searching the day for the status.
SEND = f"""
WITH due AS MATERIALIZED (
    SELECT t.* FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
    CROSS JOIN LATERAL (
        SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at, t.attempt, t.fire_at
        FROM triggers t
        WHERE t.partition_id = o.partition_id AND t.fire_at BETWEEN %(since)s AND %(now)s AND t.kind = 'run' AND NOT t.limited
          AND ON_DAYS(t.scheduled_at)
        ORDER BY t.fire_at LIMIT %(limit)s
        FOR UPDATE SKIP LOCKED
    ) t
), asked AS MATERIALIZED (
    SELECT d.*, j.name, j.namespace, j.pool, j.gate, j.task_kind, j.tier, j.definition,
           j.gate IS NOT NULL AND j.definition #>> '{{concurrency,perMinute}}' IS NOT NULL AS has_rate
    FROM due d JOIN jobs j ON j.partition_id = d.partition_id AND j.job_id = d.job_id
), sent AS (
    UPDATE runs r SET status = CASE WHEN NOT {_HELD} THEN 'queued'
                                    WHEN r.own IS NULL AND NOT {accounts.HAS_BEGUN} THEN 'waiting' ELSE 'scheduled' END,
           attempt = CASE WHEN {_HELD} THEN r.attempt - ({_PAUSED})::int ELSE j.attempt END,
           fired_at = CASE WHEN {_HELD} THEN r.fired_at ELSE %(now)s END,
           reason = CASE WHEN {_HELD} THEN 'limit' WHEN r.reason <> 'limit' THEN r.reason END,
           suspension = CASE WHEN NOT {_HELD} THEN r.suspension END,
           account = {accounts.appended(accounts.node_wait("j.fire_at"))}, {_as_edited("j.attempt")}
    FROM asked j
    WHERE r.partition_id = j.partition_id AND r.job_id = j.job_id AND r.scheduled_at = j.scheduled_at AND ON_DAYS(r.scheduled_at)
      AND CASE WHEN r.status = 'scheduled' AND r.reason IS DISTINCT FROM 'job_paused' THEN r.attempt = j.attempt - 1
           OR (r.attempt = j.attempt AND r.reason IN ('handed_over', 'polling', 'sleeping', 'limit')) END
    RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.status, {MESSAGE_COLUMNS},
              {accounts.IS_LATE_ON_PURPOSE} OR {accounts.DUE_AT} > r.scheduled_at + interval '1 second' AS is_late,
              {_LIMIT_KEY} AS limit_key,
              CASE WHEN {_IS_NEXT_RETRY} THEN 'epoch' ELSE {_REQUESTED_AT} END AS requested_at,
              CASE WHEN {_IS_NEXT_RETRY} THEN -1 ELSE {rank_of("r.tier")} END AS rank,
              CASE WHEN r.own IS NOT NULL OR r.task_kind = 'workflow' OR r.started_at IS NOT NULL
                        OR {accounts.WAS_PAUSED} THEN j.fire_at END AS due_at
), held AS (
    INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, requested_at, due_at, rank)
    SELECT partition_id, job_id, scheduled_at, limit_key, requested_at, due_at, rank FROM sent WHERE status <> 'queued'
    ON CONFLICT DO NOTHING
    RETURNING 1
), removed AS (
    DELETE FROM triggers t USING due d WHERE t.ctid = d.row AND t.partition_id = d.partition_id RETURNING 1
)
SELECT CASE WHEN is_late THEN 'late' ELSE 'run' END AS kind, 1 AS number, scheduled_at, partition_id, job_id,
       attempt, tier, task_kind, name, namespace, pool, target
FROM sent WHERE status = 'queued'
UNION ALL
SELECT 'held', count(*), NULL, {NO_RUN} FROM held
UNION ALL
SELECT 'due', count(*), NULL, {NO_RUN} FROM due
"""

# Index: triggers_pkey, runs_pkey of the scheduled days. Does for these runs what a node does with their triggers, unless a
# node is faster, or firing is halted; CLAIM follows in the same transaction. A run that another transaction changes keeps its
# trigger. The triggers of runs that were started by `manual.start` are due at most a millisecond before the scheduled time.
SEND_NOTIFIED = """
WITH due AS MATERIALIZED (
    SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at, t.attempt
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
    JOIN triggers t ON t.partition_id = k.partition_id AND t.job_id = k.job_id AND t.scheduled_at = k.scheduled_at
         AND t.fire_at BETWEEN k.scheduled_at - interval '1 ms' AND k.scheduled_at AND t.kind = 'run' AND NOT t.limited
    WHERE NOT EXISTS (SELECT FROM shard_identity WHERE halted_at IS NOT NULL)
    FOR UPDATE OF t SKIP LOCKED
), sent AS (
    UPDATE runs r SET status = 'queued', attempt = d.attempt, fired_at = clock_timestamp()
    FROM due d
    WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id AND r.scheduled_at = d.scheduled_at
      AND ON_DAYS(r.scheduled_at) AND r.status = 'scheduled' AND r.attempt = d.attempt - 1
    RETURNING d.row, d.partition_id
)
DELETE FROM triggers t USING sent s WHERE t.ctid = s.row AND t.partition_id = s.partition_id
"""

# Index: runs_pkey of the scheduled days. Stores what the overlap policy has decided about runs that exist.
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
  AND ON_DAYS(r.scheduled_at) AND r.status IN ('scheduled', 'waiting')
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.status
"""

_PERMIT_WAIT = f"""CASE WHEN r.own IS NOT NULL OR {accounts.HAS_BEGUN} THEN NULL
    WHEN right(g.limit_key, 1) = '/' THEN {accounts.wait("team_limit", "clock_timestamp()")}
    ELSE {accounts.wait("limit", "clock_timestamp()")} END"""
# Index: gate_queue_pkey, runs_pkey. The run gets a trigger that is due now, which the partition's owner fires like any other.
ADMIT = f"""
WITH gone AS (
    DELETE FROM gate_queue q
    USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tickets)s::int8[])
          AS k (partition_id, job_id, scheduled_at, ticket)
    WHERE q.partition_id = k.partition_id AND q.job_id = k.job_id AND q.scheduled_at = k.scheduled_at
      AND ({TICKET} <> k.ticket) IS NOT TRUE
    RETURNING q.partition_id, q.job_id, q.scheduled_at, q.gate AS limit_key
), freed AS (
    UPDATE runs r SET status = 'scheduled', account = {accounts.appended(_PERMIT_WAIT)} FROM gone g
    WHERE r.partition_id = g.partition_id AND r.job_id = g.job_id AND r.scheduled_at = g.scheduled_at
      AND ON_DAYS(r.scheduled_at) AND r.status IN ('waiting', 'scheduled') AND r.reason = 'limit'
    RETURNING r.partition_id, r.job_id, r.scheduled_at, r.job_version,
              r.attempt + (NOT r.limited OR {accounts.HAS_BEGUN})::int AS attempt
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, attempt, false
FROM freed
"""

# Index: runs_pkey of the scheduled days, gate_queue_pkey. Undoes ADMIT and SEND for queued runs that have not begun.
WITHDRAW_PERMITS = f"""
WITH unbegun AS MATERIALIZED (
    SELECT k.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[],
                           %(limit_keys)s::text[]) AS k (partition_id, job_id, scheduled_at, limit_key)
    CROSS JOIN LATERAL (
        SELECT FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
          AND ON_DAYS(r.scheduled_at) AND ({accounts.IS_QUEUED_FOR_START}) IS TRUE
        FOR NO KEY UPDATE SKIP LOCKED
    ) r
), withdrawn AS (
    UPDATE runs r SET status = CASE WHEN r.own IS NULL AND NOT r.limited THEN 'waiting' ELSE 'scheduled' END,
           reason = 'limit', error = NULL, suspension = NULL, attempt = r.attempt - (NOT r.limited)::int,
           account = {accounts.appended(accounts.wait("worker", "clock_timestamp()", "r.own IS NULL"))}
    FROM unbegun k
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
      AND ON_DAYS(r.scheduled_at)
    RETURNING r.partition_id, r.job_id, r.scheduled_at, k.limit_key, {rank_of("r.tier")},
              CASE WHEN %(to_end)s THEN clock_timestamp() ELSE {_REQUESTED_AT} END,
              CASE WHEN r.own IS NOT NULL OR r.task_kind = 'workflow' THEN r.fired_at END
)
INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank, requested_at, due_at)
SELECT * FROM withdrawn ON CONFLICT DO NOTHING
"""

# Index: runs_limited, runs_pkey, triggers_job, gate_queue_pkey. The jobs are locked. Up to `count` runs of each job's
# backfills, if they have not begun, give up their places under the overlap policy.
WITHDRAW_PLACES = f"""
WITH unbegun AS MATERIALIZED (
    SELECT r.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(counts)s::int4[]) AS k (partition_id, job_id, count)
    CROSS JOIN LATERAL (
        SELECT r.partition_id, r.job_id, r.scheduled_at FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND ON_DAYS(r.scheduled_at)
          AND r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running')
          AND ({IS_UNBEGUN_BACKFILL}) IS TRUE
        ORDER BY r.scheduled_at DESC LIMIT k.count FOR NO KEY UPDATE
    ) r
), left_queue AS (
    DELETE FROM gate_queue WHERE partition_id = ANY(%(partitions)s::int2[]) AND ctid = ANY(ARRAY(
        SELECT q.ctid FROM unbegun k JOIN gate_queue q USING (partition_id, job_id, scheduled_at)
        FOR UPDATE OF q SKIP LOCKED))
), unsent AS (
    DELETE FROM triggers WHERE partition_id = ANY(%(partitions)s::int2[]) AND ctid = ANY(ARRAY(
        SELECT t.ctid FROM unbegun k JOIN triggers t USING (partition_id, job_id, scheduled_at) WHERE t.kind = 'run'
        FOR UPDATE OF t SKIP LOCKED))
)
UPDATE runs r SET status = 'waiting', reason = NULL, error = NULL, suspension = NULL, attempt = 0,
       account = coalesce(r.account, '[]') || CASE WHEN r.status = 'queued' THEN {accounts.wait("worker", "%(now)s")}
                                                   ELSE {accounts.wait("team_limit", "%(now)s")} END
FROM unbegun k
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
  AND ON_DAYS(r.scheduled_at)
"""

# Index: runs_pkey of the scheduled days. For queued runs that no worker has claimed for `age`. Messages can be lost
# without a crash, and sending one again that is merely late does no harm.
# With a plain join the planner may reach the runs through their job, and read a whole fan-out for each of them.
REPUBLISH = f"""
WITH old AS MATERIALIZED (
    SELECT r.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    CROSS JOIN LATERAL (
        SELECT r.partition_id, r.job_id, r.scheduled_at FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
          AND ON_DAYS(r.scheduled_at) AND (r.status = 'queued' AND greatest(r.fired_at, r.republished_at) < %(now)s - %(age)s) IS TRUE
        FOR UPDATE SKIP LOCKED
    ) r
)
UPDATE runs r SET republished_at = %(now)s
FROM old o CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = o.partition_id AND j.job_id = o.job_id LIMIT 1) j
WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND r.scheduled_at = o.scheduled_at AND ON_DAYS(r.scheduled_at)
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, {MESSAGE_COLUMNS}
"""

# Ends a statement whose query `live` has locked runs, and gives the queued ones back to the nodes. A node sends a run
# with one of these reasons again, as the same attempt and without another admission.
RECALL_PARTS = """recalled AS (
    UPDATE runs x SET status = 'scheduled',
           reason = CASE WHEN r.reason IN ('handed_over', 'polling', 'sleeping') THEN r.reason ELSE 'limit' END
    FROM live r WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at
      AND ON_DAYS(x.scheduled_at) AND r.status = 'queued'
    RETURNING x.partition_id, x.job_id, x.scheduled_at, x.job_version, x.attempt
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, attempt FROM recalled
ON CONFLICT DO NOTHING"""
