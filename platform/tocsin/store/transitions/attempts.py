"""Statements that begin and end attempts.

They take their keys as arrays and change the runs in key order, so two workers that hold the same messages
in different orders block each other at most once. A row that another worker changed meanwhile is checked in its
newest version: the loser of a claim sees `running`. The clock is read once per statement. Results name a run by its
position in the arrays (`n`, from 1), which is faster to read than its key.

A run has a lease token only while it is running. The statements test the token and not the status: otherwise the
planner would choose the index of running runs, because that was empty when statistics were collected, and compare
every running run with every key.
"""

from tocsin.model.job import CatchUpPolicy
from tocsin.model.kubernetes_task import OVERTIME_SECONDS
from tocsin.model.polling import LAST_POLL_SECONDS
from tocsin.model.status import NOT_STOPPED
from tocsin.store.run_sql.accounts import DUE_AT, IS_LATE_ON_PURPOSE, WAS_PAUSED
from tocsin.store.run_sql.routing import POOL
from tocsin.store.transitions import previous_release

# Whether a newer run has asked the running run `r` to end (`cancellation.REPLACE`), and the error that says so.
_IS_REPLACED = "r.reason = 'replaced'"
_REPLACED = "'replaced by a newer run of the job'"
# Time after the timeout in which the work of the claimed run `r` is stopped. The task of a workflow is stored without defaults.
_KIND = "CASE WHEN r.own IS NULL THEN a.task_kind ELSE r.task_kind END"
_STOP_GRACE = f"""coalesce((coalesce(r.own -> 'task', a.task) -> {_KIND} ->> 'stopGraceSec')::float8,
    CASE WHEN {_KIND} = 'kubernetes' THEN {OVERTIME_SECONDS} + 60
         WHEN {_KIND} IN ('command', 'docker', 'function') THEN 10 ELSE 0 END) * interval '1 second'"""

# A stuck workflow `r` keeps its problem while a worker tries it, so that counts and alerts do not flap.
_STAYS_STUCK = """r.reason = 'handed_over' AND r.task_kind = 'workflow' AND r.suspension IS NULL
    AND r.attempt_started_at < c.now - interval '5 s'"""


def _hold_of(run: str) -> str:
    """Return a query for the unread `pause` or `cancel` of the workflow that has created a run. Index: workflow_inbox_pkey."""
    workflow = f"coalesce({run}.own -> 'of', {run}.own -> 'parent')"
    return f"""SELECT max(i.kind) FROM workflow_inbox i WHERE i.partition_id = {run}.partition_id AND i.kind IN ('cancel', 'pause')
        AND i.job_id = ({workflow} ->> 'job')::uuid AND i.scheduled_at = ({workflow} ->> 'at')::timestamptz"""


# Index: jobs_pkey, runs_pkey of the scheduled days, triggers_job. Cost: two probes and one new row version per run.
# A claim whose commit was not acknowledged is repeated with the same token, and matches its own rows.
# A run that has lost two workers is not marked as started: its worker does that when it begins (START_POISON_RUN). A resumed
# attempt keeps the start time of the previous worker, so each worker knows how long the attempt has been passed on.
CLAIM = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), asked AS MATERIALIZED (
    SELECT a.*, j.name, j.timeout_us, j.owner, j.namespace, j.gate, j.overlap = 'skip' AS skips_overlap,
           j.definition -> 'task' AS task, j.definition -> 'retryPolicy' AS retry,
           CASE WHEN j.json_version = j.version THEN j.json_body END AS json_body,
           j.definition -> 'schedule' ->> 'timeZone' AS zone,
           CASE WHEN j.task_kind = 'celery' THEN jsonb_build_object(
               'schedule', j.definition -> 'schedule', 'catchUp', j.definition -> 'catchUp') END AS catch_up,
           CASE WHEN j.task_kind = 'celery' AND j.labels ->> 'source' = 'beat' THEN j.labels ->> 'app' END AS beat_app, j.pool, j.task_kind
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[]) WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, n)
    JOIN jobs j ON j.partition_id = a.partition_id AND j.job_id = a.job_id
    ORDER BY a.partition_id, a.job_id, a.scheduled_at
)
UPDATE runs r SET status = 'running', lease_owner = %(owner)s, lease_token = a.token,
       lease_expires_at = c.now + least(%(lease)s, (r.own #>> '{{task,activity,leaseSec}}')::float8 * interval '1 second'),
       started_at = coalesce(r.started_at, c.now),
       attempt_started_at = CASE
           WHEN r.poll_url IS NOT NULL THEN r.attempt_started_at
           WHEN coalesce(r.deaths, CASE WHEN r.attempt < 3 THEN 0 ELSE (
               SELECT count(*) FROM attempts l WHERE l.partition_id = r.partition_id AND l.job_id = r.job_id
               AND l.scheduled_at = r.scheduled_at AND ON_DAYS(l.scheduled_at) AND l.reason = 'lease_expired') END) < 2
               THEN CASE WHEN r.reason = 'handed_over' THEN coalesce(r.attempt_started_at, c.now) ELSE c.now END END,
       reason = CASE WHEN {_STAYS_STUCK} THEN r.reason END, error = CASE WHEN {_STAYS_STUCK} THEN r.error END,
       traceback = NULL, http_status = NULL, suspension = NULL,
       deadline_at = greatest(CASE WHEN r.poll_url IS NOT NULL THEN c.now + interval '{LAST_POLL_SECONDS} seconds' END,
                     least(coalesce(r.poll_until, c.now + {_STOP_GRACE} + coalesce(
                               (r.own ->> 'timeoutSec')::float8 * interval '1 second', a.timeout_us * interval '1 microsecond')),
                           coalesce(r.started_at, c.now) + {_STOP_GRACE} + (coalesce(r.own -> 'retryPolicy', a.retry) ->> 'totalSec')::float8 * interval '1 second'))
FROM asked a, clock c
WHERE r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.attempt = a.attempt
  AND (r.status = 'queued' OR r.lease_token = a.token)
RETURNING a.n, a.name, coalesce(r.own ->> 'owner', a.owner) AS owner, a.namespace, a.zone AS time_zone, a.json_body, a.skips_overlap, a.beat_app, a.pool,
          CASE WHEN a.skips_overlap AND r.upstreams IS NULL THEN coalesce((
              SELECT date_part('epoch', t.fire_at - c.now) FROM triggers t
              WHERE t.partition_id = r.partition_id AND t.job_id = r.job_id AND t.kind = 'schedule' LIMIT 1), 0) ELSE 0 END AS next_run_in,
          coalesce(r.own -> 'task', a.task)::text AS task, coalesce(r.own -> 'retryPolicy', a.retry)::text AS retry_policy,
          coalesce(((r.own ->> 'timeoutSec')::float8 * 1000000)::int8, a.timeout_us) AS timeout_us,
          r.limited OR a.gate IS NOT NULL OR coalesce(r.own ? 'gate', false) AS blocks_others, r.cancel_requested,
          date_part('epoch', r.started_at - r.scheduled_at) AS lateness, date_part('epoch', c.now - r.started_at) AS elapsed,
          date_part('epoch', c.now - r.attempt_started_at) AS attempt_age, date_part('epoch', c.now - {DUE_AT}) AS start_delay,
          coalesce(r.past_attempts, 0) AS past_attempts, coalesce(r.deaths, 0) AS deaths,
          r.sent_secrets, r.poll_url, extract(epoch FROM r.poll_until - c.now)::float8 AS poll_left, r.own ->> 'pool' AS own_pool,
          (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'job')::uuid AS of_job, r.own ? 'of' AS is_awaited,
          (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'at')::timestamptz AS of_scheduled_at,
          CASE WHEN r.origin = 'schedule' AND r.past_attempts IS NULL THEN a.catch_up END AS catch_up, coalesce(r.kept_time, r.stands_for) AS stands_for, r.repeats,
          r.origin IN ('manual', 'rerun') AS on_request, r.origin = 'schedule' AND r.past_attempts IS NULL AS is_scheduled,
          {IS_LATE_ON_PURPOSE} AS late_on_purpose,
          CASE WHEN (r.begun_task ->> 'attempt')::int4 = r.attempt THEN r.begun_task -> 'task' END AS begun_task,
          r.upstreams, r.changed_task, r.task_patches, r.release, r.is_pinned, r.own ->> 'runId' AS first_run_id, r.start_key,
          r.sent_attempt = r.attempt AS is_sent,
          r.task_kind = 'workflow' AND r.own IS NULL AND r.start_key IS NULL AND NOT EXISTS (
              SELECT FROM workflow_jobs w WHERE w.partition_id = r.partition_id AND w.job_id = r.job_id
              AND w.sort <> 'job' OFFSET 0) AS is_workflow_job,
          r.task_kind = 'workflow' AND EXISTS (
              SELECT FROM workflow_inbox i WHERE i.partition_id = r.partition_id AND i.job_id = r.job_id
              AND i.scheduled_at = r.scheduled_at OFFSET 0) AS has_messages,
          CASE WHEN r.own IS NOT NULL THEN ({_hold_of("r")}) END AS hold
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. Repeating it changes nothing.
# A run with a cancel request does not await a callback, because no worker would see the request.
AWAIT_CALLBACK = f"""
WITH held AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[], %(http_statuses)s::int2[], %(sent)s::bytea[])
                  AS a (partition_id, job_id, scheduled_at, attempt, token, http_status, sent)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET lease_expires_at = r.deadline_at, http_status = h.http_status, sent_secrets = h.sent,
       suspension = 'callback', lease_owner = {previous_release.CALLBACK_OWNER}
FROM held h
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.attempt = h.attempt AND r.lease_token = h.token
  AND NOT r.cancel_requested
RETURNING r.job_id, r.scheduled_at
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. For final attempts whose output,
# if any, fits into the row; see `results._ends_plainly`.
FINISH_ROW_ONLY = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), ended AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[], %(endings)s::text[], %(reasons)s::text[], %(errors)s::text[],
                         %(http_statuses)s::int2[], %(types)s::text[], %(contents)s::bytea[], %(deferrals)s::int2[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, reason, error, http_status,
                               output_type, output, deferred_ms, n)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET status = e.ending, http_status = e.http_status,
       reason = CASE WHEN {_IS_REPLACED} AND e.ending = 'cancelled' THEN r.reason ELSE e.reason END,
       error = CASE WHEN {_IS_REPLACED} AND e.ending = 'cancelled' THEN {_REPLACED} ELSE e.error END,
       finished_at = c.now, lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL,
       output_type = e.output_type, output = e.output, deferred_ms = e.deferred_ms, sent_secrets = NULL, suspension = NULL
FROM ended e, clock c
WHERE r.partition_id = e.partition_id AND r.job_id = e.job_id AND r.scheduled_at = e.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.attempt = e.attempt AND r.lease_token = e.token
RETURNING e.n, r.status, r.limited AS has_overlap_policy
"""

# Index: runs_pkey of the scheduled days. For endings that FINISH_ROW_ONLY does not cover. Cost: two probes and one new row version per
# run; for a retry also one row in attempts and one in triggers, for a resumed attempt only the trigger; one row per output.
# Outputs are joined by number (`n`), so that their bytes are neither sorted nor kept in a CTE. An activity whose first
# attempt is passed on has not started. If its time limit for starting (`startBy`) expired meanwhile, it ends here. A run that was
# returned because its workflow was paused is due immediately if the workflow has been resumed since the claim.
FINISH = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.attempt_started_at, r.lease_owner, r.job_version, r.own,
           a.n, a.ending, a.reason, a.error, a.http_status, a.delay, a.poll_url, a.sent, a.traceback::json, a.suspension, a.release,
           CASE WHEN a.ending = 'poll' THEN coalesce(r.poll_until, r.deadline_at) END AS poll_until,
           a.ending = 'pass_on' AND r.own IS NOT NULL AND r.task_kind <> 'workflow' AND r.attempt = 1 AS unbegun,
           CASE WHEN a.ending NOT IN ('retry', 'resume', 'pass_on', 'poll') THEN a.ending WHEN r.cancel_requested THEN 'cancelled'
                WHEN a.ending = 'pass_on' AND r.attempt = 1 AND (r.own ->> 'startBy')::timestamptz <= (SELECT now FROM clock) THEN 'cancelled'
                ELSE 'scheduled' END AS status
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[], %(endings)s::text[], %(reasons)s::text[], %(errors)s::text[],
                %(http_statuses)s::int2[], %(delays)s::interval[], %(poll_urls)s::text[], %(sent)s::bytea[],
                %(tracebacks)s::text[], %(suspensions)s::text[], %(releases)s::text[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, reason, error, http_status,
                               delay, poll_url, sent, traceback, suspension, release, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    WHERE ON_DAYS(r.scheduled_at) AND r.attempt = a.attempt AND r.lease_token = a.token
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
), history AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, started_at, finished_at, lease_owner, http_status,
                          reason, error, traceback)
    SELECT partition_id, job_id, scheduled_at, attempt, attempt_started_at, c.now, lease_owner, http_status, reason, error,
           traceback
    FROM held, clock c WHERE status = 'scheduled' AND ending = 'retry' ON CONFLICT DO NOTHING
), trigger AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, CASE WHEN suspension = 'pause' AND ({_hold_of("held")}) IS DISTINCT FROM 'pause'
                              THEN c.now ELSE c.now + delay END,
           job_id, scheduled_at, 'run', job_version, CASE ending WHEN 'retry' THEN attempt + 1 ELSE attempt END, false
    FROM held, clock c WHERE status = 'scheduled'
), dead AS (
    INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
    SELECT partition_id, job_id, scheduled_at, c.now FROM held, clock c WHERE status = 'failed' AND own IS NULL
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET failed_at = excluded.failed_at
), output AS (
    INSERT INTO run_outputs (partition_id, job_id, scheduled_at, attempt, content_type, size, truncated, content)
    SELECT h.partition_id, h.job_id, h.scheduled_at, h.attempt, o.content_type, o.size, o.truncated, o.content
    FROM unnest(%(out_n)s::int8[], %(out_types)s::text[], %(out_sizes)s::int8[], %(out_cut)s::bool[],
                %(out_content)s::bytea[]) AS o (n, content_type, size, truncated, content)
    JOIN held h ON h.n = o.n ON CONFLICT DO NOTHING
)
UPDATE runs r SET status = h.status, traceback = h.traceback, http_status = h.http_status,
       error = CASE WHEN {_IS_REPLACED} AND h.status = 'cancelled' THEN {_REPLACED} ELSE h.error END,
       reason = CASE WHEN h.status <> 'cancelled' THEN h.reason WHEN h.unbegun AND NOT r.cancel_requested THEN 'schedule_to_start'
                     WHEN {_IS_REPLACED} THEN r.reason ELSE 'cancelled' END,
       started_at = CASE WHEN NOT h.unbegun THEN r.started_at END,
       finished_at = CASE WHEN h.status <> 'scheduled' THEN c.now END,
       lease_owner = CASE WHEN h.status <> 'scheduled' THEN r.lease_owner END,
       poll_url = h.poll_url, poll_until = h.poll_until, sent_secrets = h.sent, release = coalesce(h.release, r.release),
       suspension = CASE WHEN h.status = 'scheduled' THEN h.suspension END, lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL
FROM held h, clock c
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND ON_DAYS(r.scheduled_at)
RETURNING h.n, r.status, r.limited AS has_overlap_policy
"""

# Index: runs_pkey of the scheduled day. An attempt past its deadline ended by the timeout; any other lost its worker.
# An attempt that had not started, or whose Kubernetes Job another worker adopts, is queued again without counting.
# So is one whose target has not reported its start: the next worker finds out whether the message is lost.
REAP = f"""
WITH lost AS MATERIALIZED (
    SELECT r.*, j.name, j.namespace, j.task_kind AS job_kind, {POOL} AS pool, (coalesce(r.own, j.definition) #>> '{{retryPolicy,maxAttempts}}')::int AS max_attempts,
           coalesce(r.own, j.definition) #> '{{retryPolicy,noRetryOn}}' AS no_retry_on,
           coalesce(r.started_at + (coalesce(r.own, j.definition) #>> '{{retryPolicy,totalSec}}')::float8 * interval '1 second' <= %(now)s,
                    false) AS spent,
           w.why, w.is_sent, u.is_unbegun,
           r.task_kind IN ('workflow', 'kubernetes') OR (r.poll_url IS NOT NULL AND w.why <> 'timeout') OR r.attempt_started_at IS NULL OR u.is_unbegun AS keeps_attempt
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[])
         AS k (partition_id, job_id, scheduled_at, lease_token)
    JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
    CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
    CROSS JOIN LATERAL (SELECT CASE WHEN r.deadline_at <= %(now)s THEN 'timeout' ELSE 'lease_expired' END AS why,
                               (r.own ? 'reportsStart' AND r.suspension = 'callback') IS TRUE AS is_sent) w
    CROSS JOIN LATERAL (SELECT w.is_sent AND r.begun_attempt IS DISTINCT FROM r.attempt AS is_unbegun) u
    WHERE ON_DAYS(r.scheduled_at) AND r.lease_token = k.lease_token AND r.lease_expires_at < %(now)s
    FOR UPDATE OF r SKIP LOCKED
), verdict AS MATERIALIZED (
    SELECT *, CASE WHEN cancel_requested THEN 'cancelled'
                   WHEN task_kind = 'workflow' AND coalesce(deaths, 0) >= 9 AND attempt_started_at IS NOT NULL THEN 'failed'
                   WHEN keeps_attempt THEN 'queued'
                   WHEN attempt - coalesce(past_attempts, 0) < max_attempts AND NOT spent AND NOT coalesce(no_retry_on ? why, false) THEN 'queued'
                   ELSE 'failed' END AS outcome,
           CASE WHEN suspension = 'callback' THEN 'the target did not call back within the timeout; {NOT_STOPPED}'
                    WHEN why = 'timeout' THEN 'the attempt exceeded its deadline and its worker did not report it'
                    ELSE 'the worker ' || coalesce(lease_owner, '?') || ' stopped renewing its lease' END AS error_message
    FROM lost
), history AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, started_at, finished_at, lease_owner, reason, error)
    SELECT partition_id, job_id, scheduled_at, attempt, attempt_started_at, %(now)s, lease_owner, why, error_message
    FROM verdict WHERE outcome = 'queued' AND NOT keeps_attempt ON CONFLICT DO NOTHING
), dead AS (
    INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
    SELECT partition_id, job_id, scheduled_at, %(now)s FROM verdict WHERE outcome = 'failed' AND own IS NULL
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET failed_at = excluded.failed_at
)
UPDATE runs r SET status = v.outcome,
    attempt = CASE WHEN v.outcome = 'queued' AND NOT v.keeps_attempt THEN v.attempt + 1 ELSE v.attempt END,
    task_kind = CASE WHEN v.outcome = 'queued' AND NOT v.keeps_attempt AND v.own IS NULL AND v.changed_task IS NULL
                     THEN v.job_kind ELSE v.task_kind END,
    deaths = CASE WHEN v.task_kind = 'workflow' THEN coalesce(v.deaths, 0) + num_nonnulls(v.attempt_started_at) END,
    poll_url = CASE WHEN v.keeps_attempt THEN r.poll_url END, poll_until = CASE WHEN v.keeps_attempt THEN r.poll_until END,
    sent_secrets = CASE WHEN v.keeps_attempt THEN r.sent_secrets END,
    sent_token = CASE WHEN v.is_sent THEN r.lease_token ELSE r.sent_token END,
    sent_attempt = CASE WHEN v.is_unbegun THEN r.attempt ELSE r.sent_attempt END,
    fired_at = CASE WHEN v.outcome = 'queued' THEN %(now)s ELSE r.fired_at END,
    finished_at = CASE WHEN v.outcome <> 'queued' THEN %(now)s END,
    reason = CASE WHEN v.outcome <> 'cancelled' THEN v.why WHEN r.reason = 'replaced' THEN r.reason ELSE 'cancelled' END,
    error = CASE WHEN v.outcome = 'cancelled' AND r.reason = 'replaced' THEN {_REPLACED} ELSE v.error_message END,
    lease_owner = CASE WHEN v.outcome = 'queued' THEN NULL ELSE r.lease_owner END,
    lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, suspension = NULL
FROM verdict v
WHERE r.partition_id = v.partition_id AND r.job_id = v.job_id AND r.scheduled_at = v.scheduled_at AND ON_DAYS(r.scheduled_at)
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, v.name, r.status, v.namespace, v.pool
"""

# Index: runs_pkey, attempts_pkey. Makes the previous attempt the run's current one again, under the present lease.
TAKE_BACK = """
WITH held AS MATERIALIZED (
    SELECT partition_id, job_id, scheduled_at, attempt FROM runs
    WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND lease_token = %s FOR NO KEY UPDATE
), last AS (
    DELETE FROM attempts a USING held h WHERE a.partition_id = h.partition_id AND a.job_id = h.job_id
      AND a.scheduled_at = h.scheduled_at AND ON_DAYS(a.scheduled_at) AND a.attempt = h.attempt - 1 RETURNING a.*
)
UPDATE runs r SET attempt = l.attempt, attempt_started_at = l.started_at FROM last l
WHERE r.partition_id = l.partition_id AND r.job_id = l.job_id AND r.scheduled_at = l.scheduled_at AND ON_DAYS(r.scheduled_at)
RETURNING l.reason, l.error, l.http_status, l.traceback
"""

_CATCH_UP = CatchUpPolicy()
# Takes back the start of claimed runs that their catch-up policy skips; see `attempts/overdue.py`.
# Index: jobs_pkey, runs_pkey. Cost: four probes per run. The outage was longer than the window if the last run before
# the window still waited when this one was created. Not `fired_at`, which changes when a run is sent again.
MARK_MISSED = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() - %(available)s * interval '1 second' AS available_at),
missed AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    JOIN runs r USING (partition_id, job_id, scheduled_at)
    JOIN jobs j USING (partition_id, job_id)
    CROSS JOIN clock c
    CROSS JOIN LATERAL (
        SELECT coalesce(j.definition #>> '{{catchUp,mode}}', '{_CATCH_UP.mode}') AS mode,
               coalesce((j.definition #>> '{{catchUp,windowSec}}')::float8, {_CATCH_UP.window_sec})
               * interval '1 second' AS span
    ) p
    WHERE ON_DAYS(r.scheduled_at) AND r.origin = 'schedule' AND r.created_at < c.available_at
      AND p.mode <> 'all' AND j.gate IS NULL AND j.overlap NOT IN ('queue', 'queue_one')
      AND r.upstreams IS NULL AND (j.extras ? 'after') IS NOT TRUE
      AND (r.account @> '[{{"wait": "team_limit"}}]') IS NOT TRUE AND NOT {WAS_PAUSED}
      AND (SELECT o.attempt = 1 AND coalesce(o.started_at, o.finished_at, 'infinity')
                                    > greatest(r.created_at, o.created_at + p.span)
           FROM runs o WHERE o.partition_id = r.partition_id AND o.job_id = r.job_id AND o.origin = 'schedule'
             AND o.scheduled_at <= least(r.scheduled_at, c.available_at - p.span)
             AND o.created_at < c.available_at - p.span AND ON_DAYS(o.scheduled_at)
           ORDER BY o.scheduled_at DESC LIMIT 1)
      AND (p.mode = 'none' OR EXISTS (
           SELECT FROM runs n WHERE n.partition_id = r.partition_id AND n.job_id = r.job_id
             AND n.scheduled_at > r.scheduled_at AND ON_DAYS(n.scheduled_at) AND n.origin = 'schedule'
             AND n.status NOT IN ('skipped', 'cancelled') OFFSET 0))
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
)
UPDATE runs r SET started_at = NULL, attempt_started_at = NULL
FROM missed m
WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND r.scheduled_at = m.scheduled_at
  AND ON_DAYS(r.scheduled_at)
RETURNING r.job_id, r.scheduled_at
"""

# Index: runs_pkey, jobs_pkey. The target reports that it has the attempt, which restarts the timeout after `delay`. With
# the token of an expired lease it takes the run back, so that any later copy of its message is refused.
TARGET_STATE = f"""
UPDATE runs r SET status = 'running', lease_token = %(token)s, sent_token = NULL, sent_attempt = NULL,
       begun_attempt = CASE WHEN %(has_begun)s THEN r.attempt END, progress_note = coalesce(%(note)s, r.progress_note),
       suspension = 'callback', lease_owner = {previous_release.CALLBACK_OWNER}, reason = NULL, error = NULL,
       (deadline_at, lease_expires_at) = (SELECT until, until FROM least(
           clock_timestamp() + %(delay)s + coalesce((r.own ->> 'timeoutSec')::float8 * 1000000, j.timeout_us) * interval '1 microsecond',
           r.started_at + (coalesce(r.own, j.definition) #>> '{{retryPolicy,totalSec}}')::float8 * interval '1 second') until)
FROM jobs j
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(scheduled_at)s
  AND j.partition_id = r.partition_id AND j.job_id = r.job_id AND NOT r.cancel_requested
  AND (r.lease_token = %(token)s OR (r.sent_token = %(token)s AND r.status IN ('scheduled', 'queued', 'running')))
"""
