"""Statements that begin and end attempts.

They take their keys as arrays and change the runs in key order, so two workers that hold the same messages
in different orders block each other at most once. A row that another worker changed meanwhile is checked in its
newest version: the loser of a claim sees `running`. The clock is read once per statement. Results name a run by its
position in the arrays (`n`, from 1), which is faster to read than its key.

A run has a lease token only while it is running. The statements test the token and not the status: otherwise the
planner would choose the index of running runs, because that was empty when statistics were collected, and compare
every running run with every key.
"""

from tocsin.model.delivery import INQUIRY_SECONDS
from tocsin.model.status import NOT_CONNECTED, REPLACED_ERROR
from tocsin.model.tasks.polling import LAST_POLL_SECONDS
from tocsin.model.tasks.task_kinds import sql_list
from tocsin.store import earlier_releases
from tocsin.store.run_sql import time_limits
from tocsin.store.run_sql.accounts import DUE_AT, IS_LATE_ON_PURPOSE
from tocsin.store.run_sql.large_values import IS_OUTLINE
from tocsin.store.run_sql.routing import MESSAGE_COLUMNS, ROUTE

# Whether a newer run has asked the running run `r` to end (`cancellation.REPLACE`), and the error that says so.
_IS_REPLACED = "r.reason = 'replaced'"
_REPLACED = f"'{REPLACED_ERROR}'"

# An attempt that the circuit breaker has returned begins with its next claim, from which a rate must count it.
_IS_RESUMED = (
    f"r.reason = 'handed_over' AND right(r.error, {len(NOT_CONNECTED)}) IS DISTINCT FROM '{NOT_CONNECTED}'"
)
# Index: attempts_pkey. A run that has lost two workers is not marked as started: its worker does that when it begins
# (START_POISON_RUN). A resumed attempt keeps its start, so each worker knows how long the attempt has been passed on.
_ATTEMPT_START = f"""CASE WHEN r.poll_url IS NOT NULL OR r.sent_attempt = r.attempt THEN r.attempt_started_at
    WHEN coalesce(r.deaths, CASE WHEN r.attempt < 3 THEN 0 ELSE (
        SELECT count(*) FROM attempts l WHERE l.partition_id = r.partition_id AND l.job_id = r.job_id
        AND l.scheduled_at = r.scheduled_at AND ON_DAYS(l.scheduled_at) AND l.reason = 'lease_expired') END) < 2
    THEN CASE WHEN {_IS_RESUMED} THEN coalesce(r.attempt_started_at, c.now) ELSE c.now END END"""
# A stuck workflow keeps its problem while a worker tries it, so that counts and alerts do not flap.
_STAYS_STUCK = """r.reason = 'handed_over' AND r.task_kind = 'workflow' AND r.suspension IS NULL
    AND r.attempt_started_at < c.now - interval '5 s'"""
_DEADLINE = f"""greatest(CASE WHEN r.poll_url IS NOT NULL THEN c.now + interval '{LAST_POLL_SECONDS} seconds'
    WHEN r.sent_attempt = r.attempt THEN c.now + interval '{INQUIRY_SECONDS} seconds' END, least(
    coalesce(r.poll_until, c.now + {time_limits.timeout("j")} + {time_limits.stop_grace("j")}),
    coalesce(r.started_at, c.now) + {time_limits.total("j")} + {time_limits.stop_grace("j")}))"""
# Index: triggers_job.
_NEXT_RUN_IN = """CASE WHEN j.overlap = 'skip' AND r.upstreams IS NULL THEN (
    SELECT date_part('epoch', t.fire_at - c.now) FROM triggers t
    WHERE t.partition_id = r.partition_id AND t.job_id = r.job_id AND t.kind = 'schedule' LIMIT 1) END"""
_JOB_FIELDS = f"""CASE WHEN j.task_kind IN ({sql_list(lambda kind: kind.reads_job)}) THEN jsonb_build_object(
    'schedule', j.definition -> 'schedule', 'catchUp', j.definition -> 'catchUp', 'labels', j.labels)::text END"""
_SENT_TASK = """CASE WHEN r.sent_token IS NOT NULL OR r.delivery IS NOT NULL THEN json_strip_nulls(json_build_object(
    'token', r.sent_token, 'delivery', r.delivery, 'is_running', r.begun_attempt = r.attempt, 'claimed_at', c.now)) END"""

# Index: jobs_pkey, runs_pkey of the scheduled days. Cost: two probes and one new row version per run.
# A message from before an edit of the pool, tier or kind has another route, and claims nothing.
# A claim whose commit was not acknowledged is repeated with the same token, and matches its own rows.
# `attempts/claimed_rows.py` interprets the result.
CLAIM = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), asked AS MATERIALIZED (
    SELECT a.*, j.name, j.namespace, j.owner, j.pool, j.task_kind, j.timeout_us, j.gate, j.overlap, j.definition,
           CASE WHEN j.json_version = j.version THEN j.json_body END AS json_body, {_JOB_FIELDS} AS job
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[], %(routes)s::text[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, route, n)
    JOIN jobs j ON j.partition_id = a.partition_id AND j.job_id = a.job_id
    ORDER BY a.partition_id, a.job_id, a.scheduled_at
)
UPDATE runs r SET status = 'running', lease_owner = %(owner)s, lease_token = j.token,
       lease_expires_at = c.now + least(%(lease)s, {time_limits.OWN_LEASE}), deadline_at = {_DEADLINE},
       started_at = coalesce(r.started_at, c.now), attempt_started_at = {_ATTEMPT_START},
       reason = CASE WHEN {_STAYS_STUCK} THEN r.reason END, error = CASE WHEN {_STAYS_STUCK} THEN r.error END,
       traceback = NULL, http_status = NULL, suspension = NULL
FROM asked j, clock c
WHERE r.partition_id = j.partition_id AND r.job_id = j.job_id AND r.scheduled_at = j.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.attempt = j.attempt
  AND (r.status = 'queued' AND (j.route <> {ROUTE}) IS NOT TRUE OR r.lease_token = j.token)
RETURNING j.n, j.name, j.namespace, j.owner, j.pool, j.timeout_us, j.gate, j.overlap, j.job,
    j.definition #>> '{{schedule,timeZone}}' AS time_zone, j.definition ->> 'retryPolicy' AS retry_policy,
    coalesce(r.own ->> 'task', j.definition ->> 'task') AS task, (r.own - 'task')::text AS own,
    r.origin, r.limited, r.cancel_requested, r.past_attempts, r.deaths, r.sent_secrets, r.sent_attempt, r.poll_url,
    r.kept_time, r.stands_for, r.repeats, r.upstreams, r.begun_task, r.task_patches, r.release,
    {IS_OUTLINE} AS is_outline, CASE WHEN NOT {IS_OUTLINE} THEN j.json_body END AS json_body,
    CASE WHEN r.own IS NULL THEN r.changed_task END AS changed_task,
    r.is_pinned, r.start_key, {_SENT_TASK} AS sent_task,
    {IS_LATE_ON_PURPOSE} AS late_on_purpose, {_NEXT_RUN_IN} AS next_run_in,
    date_part('epoch', r.started_at - r.scheduled_at) AS lateness, date_part('epoch', c.now - r.started_at) AS elapsed,
    date_part('epoch', c.now - r.attempt_started_at) AS attempt_age, date_part('epoch', c.now - {DUE_AT}) AS start_delay,
    date_part('epoch', r.poll_until - c.now) AS poll_left, r.task_kind = 'workflow' OR r.own IS NOT NULL AS is_of_workflow
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. Repeating it changes nothing.
# A run with a cancel request does not await a callback, because no worker would see the request. A Celery worker can
# report before this statement, and its lease then stays. Only the run of a Celery task keeps a `delivery`.
AWAIT_CALLBACK = f"""
WITH held AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[], %(http_statuses)s::int2[], %(sent)s::bytea[], %(deliveries)s::jsonb[])
                  AS a (partition_id, job_id, scheduled_at, attempt, token, http_status, sent, delivery)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET lease_expires_at = CASE WHEN r.suspension = 'callback' THEN r.lease_expires_at ELSE r.deadline_at END,
       begun_attempt = CASE WHEN r.suspension = 'callback' THEN r.begun_attempt END, sent_attempt = NULL,
       delivery = h.delivery || coalesce(r.delivery, '{{}}'), http_status = h.http_status, sent_secrets = h.sent,
       suspension = 'callback', lease_owner = {earlier_releases.CALLBACK_OWNER}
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

# Index: runs_pkey of the scheduled days. For endings that FINISH_ROW_ONLY does not cover. Cost: two probes and one
# new row version per run; for a retry also one row in attempts and one in triggers, for a resumed attempt only the
# trigger; one row per output. Outputs are joined by number (`n`), so that their bytes are neither sorted nor kept in
# a CTE. The caller has decided the status; only a cancel request, which may be newer, prevents a continuation. So
# does the report of a Celery worker that has a task whose sending seemed to fail.
FINISH = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT a.*, r.attempt_started_at, r.lease_owner, r.job_version, r.own IS NULL AS is_of_job,
           CASE WHEN a.ending = 'scheduled' AND r.cancel_requested THEN 'cancelled' ELSE a.ending END AS status
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[], %(endings)s::text[], %(reasons)s::text[], %(errors)s::text[],
                %(http_statuses)s::int2[], %(next_attempts)s::int4[], %(delays)s::interval[], %(started)s::bool[],
                %(poll_urls)s::text[], %(sent)s::bytea[], %(tracebacks)s::text[], %(suspensions)s::text[], %(releases)s::text[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, reason, error, http_status,
                               next_attempt, delay, has_started, poll_url, sent, traceback, suspension, release, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    WHERE ON_DAYS(r.scheduled_at) AND r.attempt = a.attempt AND r.lease_token = a.token
      AND (r.suspension = 'callback' AND a.ending = 'scheduled' AND a.reason <> 'reported') IS NOT TRUE
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
), history AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, started_at, finished_at, lease_owner, http_status,
                          reason, error, traceback)
    SELECT partition_id, job_id, scheduled_at, attempt, attempt_started_at, c.now, lease_owner, http_status, reason, error,
           traceback::json
    FROM held, clock c WHERE status = 'scheduled' AND next_attempt > attempt ON CONFLICT DO NOTHING
), trigger AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, c.now + delay, job_id, scheduled_at, 'run', job_version, next_attempt, false
    FROM held, clock c WHERE status = 'scheduled'
), dead AS (
    INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
    SELECT partition_id, job_id, scheduled_at, c.now FROM held, clock c WHERE status = 'failed' AND is_of_job
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET failed_at = excluded.failed_at
), output AS (
    INSERT INTO run_outputs (partition_id, job_id, scheduled_at, attempt, content_type, size, truncated, content)
    SELECT h.partition_id, h.job_id, h.scheduled_at, h.attempt, o.content_type, o.size, o.truncated, o.content
    FROM unnest(%(out_n)s::int8[], %(out_types)s::text[], %(out_sizes)s::int8[], %(out_cut)s::bool[],
                %(out_content)s::bytea[]) AS o (n, content_type, size, truncated, content)
    JOIN held h ON h.n = o.n ON CONFLICT DO NOTHING
)
UPDATE runs r SET status = h.status, traceback = h.traceback::json, http_status = h.http_status,
       error = CASE WHEN {_IS_REPLACED} AND h.status = 'cancelled' THEN {_REPLACED} ELSE h.error END,
       reason = CASE WHEN h.status <> 'cancelled' OR NOT r.cancel_requested THEN h.reason
                     WHEN {_IS_REPLACED} THEN r.reason ELSE 'cancelled' END,
       started_at = CASE WHEN h.has_started THEN r.started_at END,
       finished_at = CASE WHEN h.status <> 'scheduled' THEN c.now END,
       lease_owner = CASE WHEN h.status <> 'scheduled' THEN r.lease_owner END,
       poll_url = h.poll_url, poll_until = CASE WHEN h.poll_url IS NOT NULL THEN coalesce(r.poll_until, r.deadline_at) END,
       sent_secrets = h.sent, release = coalesce(h.release, r.release),
       suspension = CASE WHEN h.status = 'scheduled' THEN h.suspension END,
       lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL
FROM held h, clock c
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND ON_DAYS(r.scheduled_at)
RETURNING h.n, r.status, r.limited AS has_overlap_policy
"""

# Index: runs_pkey of the scheduled days, jobs_pkey. Writes the decisions about runs that `attempts/sql.py` has locked.
REAP = f"""
WITH verdict AS MATERIALIZED (
    SELECT r.*, v.* FROM unnest(
        %(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(recoveries)s::text[],
        %(reasons)s::text[], %(errors)s::text[], %(kinds)s::text[], %(deaths)s::int4[], %(sent_tokens)s::uuid[],
        %(sent_attempts)s::int4[], %(deliveries)s::jsonb[]
    ) AS v (part, job, at, recovery, new_reason, new_error, kind, new_deaths, new_sent_token, new_sent_attempt, new_delivery)
    CROSS JOIN LATERAL (
        SELECT attempt, attempt_started_at, lease_owner, own IS NULL AS is_of_job FROM runs r
        WHERE r.partition_id = v.part AND r.job_id = v.job AND r.scheduled_at = v.at AND ON_DAYS(r.scheduled_at) LIMIT 1) r
), history AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, started_at, finished_at, lease_owner, reason, error)
    SELECT part, job, at, attempt, attempt_started_at, %(now)s, lease_owner, new_reason, new_error
    FROM verdict WHERE recovery = 'retry' ON CONFLICT DO NOTHING
), dead AS (
    INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
    SELECT part, job, at, %(now)s FROM verdict WHERE recovery = 'fail' AND is_of_job
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET failed_at = excluded.failed_at
)
UPDATE runs r SET status = CASE v.recovery WHEN 'fail' THEN 'failed' WHEN 'cancel' THEN 'cancelled' ELSE 'queued' END,
    attempt = r.attempt + (v.recovery = 'retry')::int, task_kind = v.kind, deaths = v.new_deaths, delivery = v.new_delivery,
    reason = v.new_reason, error = v.new_error, sent_token = v.new_sent_token, sent_attempt = v.new_sent_attempt,
    poll_url = CASE WHEN v.recovery = 'resume' THEN r.poll_url END,
    poll_until = CASE WHEN v.recovery = 'resume' THEN r.poll_until END,
    sent_secrets = CASE WHEN v.recovery = 'resume' THEN r.sent_secrets END,
    fired_at = CASE WHEN v.recovery IN ('resume', 'retry') THEN %(now)s ELSE r.fired_at END,
    finished_at = CASE WHEN v.recovery IN ('fail', 'cancel') THEN %(now)s END,
    lease_owner = CASE WHEN v.recovery IN ('fail', 'cancel') THEN r.lease_owner END,
    lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, suspension = NULL
FROM verdict v CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = v.part AND j.job_id = v.job LIMIT 1) j
WHERE r.partition_id = v.part AND r.job_id = v.job AND r.scheduled_at = v.at AND ON_DAYS(r.scheduled_at)
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.status, {MESSAGE_COLUMNS}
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

# Takes back the start of claimed runs that their catch-up policy skips; see `attempts/overdue.py`. Index: runs_pkey.
MARK_MISSED = """
WITH missed AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    JOIN runs r USING (partition_id, job_id, scheduled_at)
    WHERE ON_DAYS(r.scheduled_at)
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
)
UPDATE runs r SET started_at = NULL, attempt_started_at = NULL
FROM missed m
WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND r.scheduled_at = m.scheduled_at
  AND ON_DAYS(r.scheduled_at)
RETURNING r.job_id, r.scheduled_at
"""
