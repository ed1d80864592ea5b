"""Statements for the live runs of jobs that were edited, paused, resumed or deleted; see `store/edits`.

Their days are those of `live_runs.days_of_jobs`.
"""

from tocsin.model.policy import UNSERVED
from tocsin.model.tasks.task_kinds import sql_list
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.accounts import HAS_BEGUN
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.routing import rank_of
from tocsin.store.transitions.queueing import RECALL_PARTS

SAME_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
_THAT_RUN = f"{SAME_RUN} AND ON_DAYS(x.scheduled_at)"  # in a table with days
_SAME_JOB = "x.partition_id = e.partition_id AND x.job_id = e.job_id"

# The scheduled times `k` of the live runs of the jobs in `edits e`.
# Index: triggers_job, upstream_waits_pkey, gate_queue_pkey, runs_queued, runs_leased, runs_limited; runs_pkey for
# workflows, which sleep without a trigger. Cost: the live runs of these jobs, and the recent runs of workflow jobs.
LIVE_TIMES = f"""FROM edits e CROSS JOIN LATERAL (
        SELECT scheduled_at FROM triggers x WHERE {_SAME_JOB} AND kind = 'run'
        UNION SELECT scheduled_at FROM upstream_waits x WHERE {_SAME_JOB}
        UNION SELECT scheduled_at FROM gate_queue x WHERE {_SAME_JOB}
        UNION SELECT scheduled_at FROM live_runs x WHERE {_SAME_JOB} AND status = 'queued'
        UNION SELECT scheduled_at FROM live_runs x WHERE {_SAME_JOB} AND status = 'running'
        UNION SELECT scheduled_at FROM live_runs x WHERE {_SAME_JOB} AND limited
              AND status IN ('scheduled', 'waiting', 'queued', 'running')
        UNION SELECT scheduled_at FROM live_runs x WHERE e.was_workflow AND {_SAME_JOB}
    ) k"""
_LIVE_RUNS = f"""{LIVE_TIMES}
    JOIN runs r ON r.partition_id = e.partition_id AND r.job_id = e.job_id AND r.scheduled_at = k.scheduled_at
    WHERE ON_DAYS(r.scheduled_at) AND r.finished_at IS NULL AND r.own IS NULL"""

_LOCK_RUNS = "ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r"

_KEY = "x.partition_id, x.job_id, x.scheduled_at"
EDITS = """edits AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(%s::jsonb)
    AS e (partition_id int2, job_id uuid, was_workflow bool, is_other_kind bool, has_policy bool, task text)
)"""

LOCKED_RUNS = f"""live AS MATERIALIZED (
    SELECT r.*, e.was_workflow, e.is_other_kind, e.has_policy, e.task {_LIVE_RUNS} {_LOCK_RUNS}
)"""
# A poll needs the address and the headers of its call. A workflow reads its function and arguments from its history,
# and a container is found by its name, so these need the old task only if the kind changes. The history of a
# redriven workflow does not count until the workflow has begun again.
KEEP_TASKS = f"""
WITH {EDITS}, {LOCKED_RUNS}, begun AS (
    SELECT *, greatest(attempt, coalesce(past_attempts, 0) + 1) AS number FROM live r
    WHERE status = 'running' OR poll_url IS NOT NULL OR sent_attempt = attempt OR is_other_kind AND CASE
        WHEN was_workflow THEN (past_attempts IS NULL OR started_at IS NOT NULL)
                               AND EXISTS (SELECT FROM workflow_events x WHERE {_THAT_RUN})
                               OR EXISTS (SELECT FROM workflow_inbox x WHERE {SAME_RUN} AND kind = 'repair')
        ELSE reason = 'handed_over' AND task_kind IN ({sql_list(lambda kind: kind.is_adopted)}) END
)
UPDATE runs x SET begun_task = json_build_object('attempt', r.number, 'task', r.task::json) FROM begun r
WHERE {_THAT_RUN} AND (r.begun_task ->> 'attempt')::int4 IS DISTINCT FROM r.number
"""

# Gives queued runs back to the nodes, which send them to the workers that the job names now.
RECALL = f"WITH {EDITS}, {LOCKED_RUNS}, {RECALL_PARTS}"
# Whether the overlap policy has let the run `r` pass, which now waits for a permit.
_AWAITS_PERMIT = f"r.limited AND r.status = 'scheduled' AND r.reason = 'limit' AND NOT {HAS_BEGUN}"
# Whether the run `r` has its permit or was recalled, so that a node would send it without another admission.
_AWAITS_NODE = f"""r.status = 'scheduled' AND r.reason = 'limit' AND {accounts.IS_UNBEGUN}
    AND NOT EXISTS (SELECT FROM gate_queue x WHERE {SAME_RUN})"""
# Takes back the admitted runs that have not begun. They become due again, or wait for their turns under an overlap policy,
# for which `overlap_queue` must follow.
UNQUEUE = f"""
WITH {EDITS}, {LOCKED_RUNS}, left_queue AS (
    DELETE FROM gate_queue WHERE partition_id IN (SELECT partition_id FROM edits) AND ctid = ANY(ARRAY(
        SELECT x.ctid FROM live r JOIN gate_queue x ON {SAME_RUN} WHERE {_AWAITS_PERMIT} FOR UPDATE OF x SKIP LOCKED))
), unsent AS (
    DELETE FROM triggers WHERE partition_id IN (SELECT partition_id FROM edits) AND ctid = ANY(ARRAY(
        SELECT x.ctid FROM live r JOIN triggers x ON {SAME_RUN} AND x.kind = 'run'
        WHERE {_AWAITS_PERMIT} OR {_AWAITS_NODE} FOR UPDATE OF x SKIP LOCKED))
), unqueued AS (
    UPDATE runs x SET status = CASE WHEN r.limited THEN 'waiting' ELSE 'scheduled' END,
           reason = NULL, error = NULL, suspension = NULL,
           attempt = CASE WHEN r.limited THEN 0 ELSE coalesce(r.past_attempts, 0) END,
           account = coalesce(r.account, '[]') || jsonb_build_object('until', clock_timestamp(), 'wait', CASE
               WHEN r.status = 'queued' THEN 'worker' WHEN {_AWAITS_NODE} THEN 'node' ELSE 'team_limit' END)
    FROM live r WHERE {_THAT_RUN} AND ({accounts.IS_QUEUED_FOR_START} OR {_AWAITS_PERMIT} OR {_AWAITS_NODE})
    RETURNING {_KEY}, x.job_version, x.attempt, x.limited
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, attempt + 1 FROM unqueued
WHERE NOT limited ON CONFLICT DO NOTHING
"""
# Index: gate_queue_pkey. Moves the unbegun runs that wait for a permit to the tier of their job, also those that
# ranked behind all tiers because their old queue had no worker. Activities and backfills have tiers of their own.
RANK_AGAIN = f"""
WITH {EDITS}, free_places AS MATERIALIZED (
    SELECT {_KEY} FROM edits e JOIN gate_queue x ON {_SAME_JOB} AND x.rank >= 0 FOR UPDATE OF x SKIP LOCKED
)
UPDATE gate_queue x SET rank = CASE WHEN run.own IS NULL AND run.origin <> 'backfill' THEN {rank_of("j.tier")}
                                    ELSE mod(x.rank, {UNSERVED}) END
FROM free_places r JOIN jobs j USING (partition_id, job_id) CROSS JOIN {live_run_of("r")} run
WHERE {SAME_RUN}
"""
# Runs that were sent count for the new policy. The others become due again, and are admitted by the new policy or
# limit.
ADMIT_AGAIN = f"""
WITH {EDITS}, free_triggers AS MATERIALIZED (
    SELECT {_KEY}, x.fire_at FROM edits e JOIN triggers x ON {_SAME_JOB} AND x.kind = 'run'
    FOR UPDATE OF x SKIP LOCKED
), free_places AS MATERIALIZED (
    SELECT {_KEY} FROM edits e JOIN gate_queue x ON {_SAME_JOB} FOR UPDATE OF x SKIP LOCKED
), {LOCKED_RUNS}, judged AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.job_version, coalesce(r.past_attempts, 0) AS past,
           r.has_policy AS counts, t.fire_at,
           has_trigger AND t IS NULL AS is_busy,
           CASE WHEN has_trigger THEN t IS NOT NULL AND r.attempt <= coalesce(r.past_attempts, 0) AND r.reason IS NULL
                WHEN r.reason = 'limit'
                THEN NOT {HAS_BEGUN} AND EXISTS (SELECT FROM free_places x WHERE {SAME_RUN})
                ELSE r.status = 'waiting' END AS is_unsent
    FROM live r LEFT JOIN LATERAL (SELECT x.fire_at FROM free_triggers x WHERE {SAME_RUN} LIMIT 1) t ON true,
         LATERAL (SELECT EXISTS (SELECT FROM triggers x WHERE {SAME_RUN} AND kind = 'run') AS has_trigger) h
), left_queue AS (
    DELETE FROM gate_queue x USING judged r WHERE {SAME_RUN} AND r.is_unsent
), changed_triggers AS (
    UPDATE triggers x SET limited = r.counts, attempt = r.past + 1 FROM judged r
    WHERE {SAME_RUN} AND x.fire_at = r.fire_at AND r.is_unsent
), new_triggers AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, past + 1, counts FROM judged
    WHERE is_unsent AND fire_at IS NULL ON CONFLICT DO NOTHING
)
UPDATE runs x SET limited = r.counts OR (x.limited AND r.is_busy),
       status = CASE WHEN r.is_unsent THEN 'scheduled' ELSE x.status END,
       reason = CASE WHEN NOT r.is_unsent THEN x.reason END,
       attempt = CASE WHEN NOT r.is_unsent THEN x.attempt WHEN r.counts THEN 0 ELSE r.past END,
       account = CASE WHEN NOT (r.is_unsent AND (x.status = 'waiting' OR x.reason = 'limit')) THEN x.account
                      ELSE coalesce(x.account, '[]') || jsonb_build_object(
                          'wait', CASE WHEN x.reason = 'limit' THEN 'limit' ELSE 'overlap' END,
                          'until', least(r.fire_at, clock_timestamp())) END
FROM judged r WHERE {_THAT_RUN}
"""

STOPPED_JOBS = """edits AS MATERIALIZED (
    SELECT partition_id, job_id, name, namespace, {reads_history} AS was_workflow
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) AS k (partition_id, job_id)
    JOIN jobs USING (partition_id, job_id)
)"""

# Whether tocsin would begin the run `r` by itself: for the schedule, or for a backfill.
IS_STOPPED = """(r.started_at IS NULL AND r.status <> 'running'
    AND (r.origin = 'schedule' AND r.past_attempts IS NULL OR r.origin = 'backfill'))"""
_STOPPED = f"""WITH {STOPPED_JOBS.format(reads_history="false")}, stopped AS MATERIALIZED (
    SELECT r.*, e.namespace {_LIVE_RUNS} AND {IS_STOPPED} {_LOCK_RUNS}
)"""
# For a pause; `run_sql/held_runs.py` describes the result.
HOLD = f"""{_STOPPED}
UPDATE runs x SET status = 'scheduled', reason = 'job_paused', fired_at = NULL,
       attempt = CASE WHEN r.limited THEN 0 ELSE coalesce(r.past_attempts, 0) END,
       account = coalesce(r.account, '[]') || jsonb_build_object('until', clock_timestamp(), 'wait', CASE
           WHEN r.status = 'queued' THEN 'worker' WHEN EXISTS (SELECT FROM gate_queue x WHERE {SAME_RUN}) THEN 'limit'
           WHEN r.status = 'waiting' THEN 'overlap' ELSE 'node' END)
FROM stopped r WHERE {_THAT_RUN} AND (r.reason IN ('upstream', 'job_paused')) IS NOT TRUE
RETURNING x.job_id, x.scheduled_at
"""

CANCEL_UNBEGUN = f"""{_STOPPED}
UPDATE runs x SET status = 'cancelled', reason = %(reason)s, error = %(error)s,
       cancel_requested = true, finished_at = clock_timestamp()
FROM stopped r WHERE {_THAT_RUN}
RETURNING x.job_id, x.scheduled_at, r.namespace, x.task_kind
"""

# Index: triggers_job, runs_pkey. Cost: the held runs of these jobs.
# Under an overlap policy the runs wait for their turns, so that the policy drops none; `overlap_queue` must follow.
RESUME = f"""
WITH resumed AS MATERIALIZED (
    SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at
    FROM triggers t JOIN jobs j USING (partition_id, job_id)
    WHERE t.partition_id = ANY(%(partitions)s::int2[]) AND t.fire_at = {HELD_UNTIL_SQL} AND t.kind = 'run'
      AND NOT j.paused AND t.job_id = ANY(%(jobs)s::uuid[]) AND ON_DAYS(t.scheduled_at)
    FOR UPDATE OF t SKIP LOCKED FOR SHARE OF j SKIP LOCKED
), removed AS (
    DELETE FROM triggers t USING resumed k WHERE t.ctid = k.row AND t.partition_id = k.partition_id
), released AS (
    UPDATE runs r SET status = CASE WHEN r.limited THEN 'waiting' ELSE r.status END, reason = NULL,
           account = {accounts.appended(accounts.PAUSE_WAIT)}
    FROM resumed k
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
      AND ON_DAYS(r.scheduled_at) AND r.reason = 'job_paused'
    RETURNING r.partition_id, r.job_id, r.scheduled_at, r.job_version, r.limited, r.attempt
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT partition_id, (SELECT clock_timestamp()), job_id, scheduled_at, 'run', job_version, attempt + 1
FROM released WHERE NOT limited
"""
