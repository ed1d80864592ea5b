"""Statements for claim, heartbeat and finish, followed by those for reaping and sweeping.

The first group takes its keys as arrays and changes the runs in key order, so two workers that hold the same messages
in different orders block each other at most once. A row that another worker changed meanwhile is checked in its
newest version: the loser of a claim sees `running`. `low` and `high` bound the scheduled times, so that the planner
reads only those day partitions. The clock is read once per statement. Results name a run by its position in
the arrays (`n`, from 1), which is faster to read than its key.

A run has a lease token only while it is running. The statements test the token and not the status: otherwise the
planner would choose the index of running runs, because that was empty when statistics were collected, and compare
every running run with every key.
"""

from tocsin.model.kubernetes_task import OVERTIME_SECONDS
from tocsin.model.polling import LAST_POLL_SECONDS
from tocsin.model.status import NOT_STOPPED, WORKFLOW_PAUSED
from tocsin.store.run_sql.accounts import IS_LATE_ON_PURPOSE
from tocsin.store.run_sql.routing import POOL

# Whether a newer run has asked the running run `r` to end (`triggers/sql.py`: REPLACE), and the error that says so.
_IS_REPLACED = "r.reason = 'replaced'"
_REPLACED = "'replaced by a newer run of the job'"
# Time after the timeout in which the work of the claimed run `r` is stopped. The task of a workflow is stored without defaults.
_KIND = "CASE WHEN r.own IS NULL THEN a.task_kind ELSE r.task_kind END"
_STOP_GRACE = f"""coalesce((coalesce(r.own -> 'task', a.task) -> {_KIND} ->> 'stopGraceSec')::float8,
    CASE WHEN {_KIND} = 'kubernetes' THEN {OVERTIME_SECONDS} + 60
         WHEN {_KIND} IN ('command', 'docker', 'function') THEN 10 ELSE 0 END) * interval '1 second'"""


def _hold_of(run: str) -> str:
    """Return a query for the unread `pause` or `cancel` of the workflow that has created a run. Index: workflow_inbox_pkey."""
    workflow = f"coalesce({run}.own -> 'of', {run}.own -> 'parent')"
    return f"""SELECT max(i.kind) FROM workflow_inbox i WHERE i.partition_id = {run}.partition_id AND i.kind IN ('cancel', 'pause')
        AND i.job_id = ({workflow} ->> 'job')::uuid AND i.scheduled_at = ({workflow} ->> 'at')::timestamptz"""


# Index: jobs_pkey, runs_pkey of the scheduled days. Cost: two probes and one new row version per run.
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
               AND l.scheduled_at = r.scheduled_at AND l.reason = 'lease_expired') END) < 2
               THEN CASE WHEN r.reason = 'handed_over' THEN coalesce(r.attempt_started_at, c.now) ELSE c.now END END,
       reason = NULL, error = NULL, traceback = NULL, http_status = NULL,
       deadline_at = greatest(CASE WHEN r.poll_url IS NOT NULL THEN c.now + interval '{LAST_POLL_SECONDS} seconds' END,
                     least(coalesce(r.poll_until, c.now + {_STOP_GRACE} + coalesce(
                               (r.own ->> 'timeoutSec')::float8 * interval '1 second', a.timeout_us * interval '1 microsecond')),
                           coalesce(r.started_at, c.now) + {_STOP_GRACE} + (coalesce(r.own -> 'retryPolicy', a.retry) ->> 'totalSec')::float8 * interval '1 second'))
FROM asked a, clock c
WHERE r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = a.attempt
  AND (r.status = 'queued' OR r.lease_token = a.token)
RETURNING a.n, a.name, a.owner, a.namespace, a.zone AS time_zone, a.json_body, a.skips_overlap, a.beat_app, a.pool,
          coalesce(r.own -> 'task', a.task)::text AS task, coalesce(r.own -> 'retryPolicy', a.retry)::text AS retry_policy,
          coalesce(((r.own ->> 'timeoutSec')::float8 * 1000000)::int8, a.timeout_us) AS timeout_us,
          r.limited OR a.gate IS NOT NULL OR coalesce(r.own ? 'gate', false) AS blocks_others, r.cancel_requested,
          date_part('epoch', r.started_at - r.scheduled_at) AS lateness, date_part('epoch', c.now - r.started_at) AS elapsed,
          date_part('epoch', c.now - r.attempt_started_at) AS attempt_age,
          coalesce(r.past_attempts, 0) AS past_attempts, coalesce(r.deaths, 0) AS deaths,
          r.sent_secrets, r.poll_url, extract(epoch FROM r.poll_until - c.now)::float8 AS poll_left, r.own ->> 'pool' AS own_pool,
          (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'job')::uuid AS of_job, r.own ? 'of' AS is_awaited,
          (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'at')::timestamptz AS of_scheduled_at,
          CASE WHEN r.origin = 'schedule' THEN a.catch_up END AS catch_up, coalesce(r.kept_time, r.stands_for) AS stands_for, r.repeats,
          r.origin IN ('manual', 'rerun') AS on_request, {IS_LATE_ON_PURPOSE} AS late_on_purpose,
          CASE WHEN (r.begun_task ->> 'attempt')::int4 = r.attempt THEN r.begun_task -> 'task' END AS begun_task,
          r.upstreams, r.changed_task, r.release, r.is_pinned, r.own ->> 'runId' AS first_run_id, r.start_key,
          r.task_kind = 'workflow' AND r.own IS NULL AND r.start_key IS NULL AND NOT EXISTS (
              SELECT FROM workflow_jobs w WHERE w.partition_id = r.partition_id AND w.job_id = r.job_id
              AND w.sort <> 'job' OFFSET 0) AS is_workflow_job,
          r.task_kind = 'workflow' AND EXISTS (
              SELECT FROM workflow_inbox i WHERE i.partition_id = r.partition_id AND i.job_id = r.job_id
              AND i.scheduled_at = r.scheduled_at OFFSET 0) AS has_messages,
          CASE WHEN r.own IS NOT NULL THEN ({_hold_of("r")}) END AS hold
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
      AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.status = 'scheduled' AND r.attempt = d.attempt - 1
    RETURNING d.row, d.partition_id
)
DELETE FROM triggers t USING sent s WHERE t.ctid = s.row AND t.partition_id = s.partition_id
"""

# Index: runs_pkey of the scheduled day. For a poison run, whose claim leaves the start time empty: if the worker dies, only
# the started run loses an attempt, because the others were only claimed. Repeating it only updates the start time.
START_POISON_RUN = """
UPDATE runs SET attempt_started_at = clock_timestamp()
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND attempt = %s AND lease_token = %s
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. The lease is not renewed
# beyond the deadline: a worker that hangs but still sends heartbeats cannot keep a run for ever. A run awaiting a callback
# has its lease until the deadline, which a late heartbeat must not shorten.
HEARTBEAT = """
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[]) AS a (partition_id, job_id, scheduled_at, attempt, token)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET lease_expires_at = least(c.now + %(lease)s, r.deadline_at + %(grace)s,
                                           c.now + (r.own #>> '{task,activity,leaseSec}')::float8 * interval '1 second')
FROM held h, clock c
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = h.attempt AND r.lease_token = h.token
  AND starts_with(r.lease_owner, 'callback:') IS NOT TRUE
RETURNING r.job_id, r.scheduled_at, r.cancel_requested
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. Repeating it changes nothing.
# A run with a cancel request does not await a callback, because no worker would see the request.
AWAIT_CALLBACK = """
WITH held AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[], %(http_statuses)s::int2[], %(sent)s::bytea[])
                  AS a (partition_id, job_id, scheduled_at, attempt, token, http_status, sent)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET lease_expires_at = r.deadline_at, http_status = h.http_status, sent_secrets = h.sent,
       lease_owner = CASE WHEN starts_with(r.lease_owner, 'callback:') THEN r.lease_owner ELSE 'callback:' || r.lease_owner END
FROM held h
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = h.attempt AND r.lease_token = h.token
  AND NOT r.cancel_requested
RETURNING r.job_id, r.scheduled_at
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. For final attempts whose output,
# if any, fits into the row; see `results._ends_plainly`.
FINISH_ROW_ONLY = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), ended AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[], %(endings)s::text[], %(reasons)s::text[], %(errors)s::text[],
                         %(http_statuses)s::int2[], %(types)s::text[], %(contents)s::bytea[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, reason, error, http_status,
                               output_type, output, n)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET status = e.ending, http_status = e.http_status,
       reason = CASE WHEN {_IS_REPLACED} AND e.ending = 'cancelled' THEN r.reason ELSE e.reason END,
       error = CASE WHEN {_IS_REPLACED} AND e.ending = 'cancelled' THEN {_REPLACED} ELSE e.error END,
       finished_at = c.now, lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL,
       output_type = e.output_type, output = e.output, sent_secrets = NULL
FROM ended e, clock c
WHERE r.partition_id = e.partition_id AND r.job_id = e.job_id AND r.scheduled_at = e.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = e.attempt AND r.lease_token = e.token
RETURNING e.n, r.status, r.limited AS has_overlap_policy
"""

# Index: runs_pkey. An extension restarts the timeout, within the limit of all attempts. A run awaiting a callback has its
# lease until the deadline.
PROGRESS = """
UPDATE runs r SET progress = coalesce(%(percent)s, r.progress), progress_note = coalesce(%(note)s, r.progress_note),
       deadline_at = CASE WHEN %(extend)s THEN e.until ELSE r.deadline_at END,
       lease_expires_at = CASE WHEN %(extend)s AND starts_with(r.lease_owner, 'callback:') THEN e.until
                               ELSE r.lease_expires_at END
FROM jobs j CROSS JOIN LATERAL (
    SELECT least(clock_timestamp() + coalesce((q.own ->> 'timeoutSec')::float8 * 1000000, j.timeout_us) * interval '1 microsecond',
                 q.started_at + (coalesce(q.own, j.definition) #>> '{retryPolicy,totalSec}')::float8 * interval '1 second') AS until
    FROM runs q WHERE q.partition_id = %(partition)s AND q.job_id = %(job)s AND q.scheduled_at = %(scheduled_at)s
) e
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(scheduled_at)s
  AND j.partition_id = r.partition_id AND j.job_id = r.job_id AND r.lease_token = %(token)s
"""

# Index: runs_pkey of the scheduled days. Details that an activity sent with its heartbeat, for its next attempt.
NOTE = """
UPDATE runs r SET own = jsonb_set(r.own, '{task,activity,details}', k.details)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[], %(details)s::jsonb[])
     AS k (partition_id, job_id, scheduled_at, token, details)
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.lease_token = k.token
"""

# Index: jobs_pkey; in key order, like every statement that locks jobs, and before the runs.
LOCK_JOBS = """
SELECT 1 FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
  ON j.partition_id = k.partition_id AND j.job_id = k.job_id
ORDER BY j.partition_id, j.job_id FOR NO KEY UPDATE OF j
"""

# Index: runs_pkey of the scheduled days. For endings that FINISH_ROW_ONLY does not cover. Cost: two probes and one new row version per
# run; for a retry also one row in attempts and one in triggers, for a resumed attempt only the trigger; one row per output.
# Outputs are joined by number (`n`), so that their bytes are neither sorted nor kept in a CTE. An activity whose first
# attempt is passed on has not started. If its time limit for starting (`startBy`) expired meanwhile, it ends here. A run that was
# returned because its workflow was paused is due immediately if the workflow has been resumed since the claim.
FINISH = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.attempt_started_at, r.lease_owner, r.job_version, r.own,
           a.n, a.ending, a.reason, a.error, a.http_status, a.delay, a.poll_url, a.sent, a.traceback::json,
           CASE WHEN a.ending = 'poll' THEN coalesce(r.poll_until, r.deadline_at) END AS poll_until,
           a.ending = 'pass_on' AND r.own IS NOT NULL AND r.task_kind <> 'workflow' AND r.attempt = 1 AS unbegun,
           CASE WHEN a.ending NOT IN ('retry', 'resume', 'pass_on', 'poll') THEN a.ending WHEN r.cancel_requested THEN 'cancelled'
                WHEN a.ending = 'pass_on' AND r.attempt = 1 AND (r.own ->> 'startBy')::timestamptz <= (SELECT now FROM clock) THEN 'cancelled'
                ELSE 'scheduled' END AS status
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[], %(endings)s::text[], %(reasons)s::text[], %(errors)s::text[],
                %(http_statuses)s::int2[], %(delays)s::interval[], %(poll_urls)s::text[], %(sent)s::bytea[],
                %(tracebacks)s::text[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, reason, error, http_status,
                               delay, poll_url, sent, traceback, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = a.attempt AND r.lease_token = a.token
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
    SELECT partition_id, CASE WHEN error = '{WORKFLOW_PAUSED}' AND ({_hold_of("held")}) IS DISTINCT FROM 'pause'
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
       poll_url = h.poll_url, poll_until = h.poll_until, sent_secrets = h.sent,
       lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL
FROM held h, clock c
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND r.scheduled_at BETWEEN %(low)s AND %(high)s
RETURNING h.n, r.status, r.limited AS has_overlap_policy
"""

KEPT_ATTEMPTS = 100  # of an activity, whose retries may have no limit

# Index: attempts_pkey of the scheduled days.
DELETE_OLD_ATTEMPTS = f"""
DELETE FROM attempts a
USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[])
      AS k (partition_id, job_id, scheduled_at, attempt)
WHERE a.partition_id = k.partition_id AND a.job_id = k.job_id AND a.scheduled_at = k.scheduled_at
  AND a.scheduled_at BETWEEN %(low)s AND %(high)s AND a.attempt <= k.attempt - {KEPT_ATTEMPTS}
"""

# Index: jobs_pkey. Wakes the nodes when runs may wait for a permit that one of these jobs has released.
NOTIFY_LIMITS = """
SELECT pg_notify('tocsin', '') WHERE EXISTS (
    SELECT FROM unnest(%s::int2[], %s::uuid[]) AS k (partition_id, job_id)
    JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id WHERE j.gate IS NOT NULL
)
"""


# Index: all of runs_leased of each day; IS TRUE prevents a probe, and the subquery an estimate, for each partition and
# day. Cost: an entry for each lease, and a row for each expired one. Returns the partitions that have any; takes no lock.
LOST = """
SELECT DISTINCT r.partition_id FROM runs r
WHERE (r.partition_id = ANY((SELECT %s::int2[])::int2[])) IS TRUE AND r.status = 'running'
  AND r.lease_expires_at >= %s AND r.lease_expires_at < (SELECT clock_timestamp())
"""

# Index: runs_leased of each day. Cost: only expired leases.
EXPIRED = """
SELECT r.partition_id, r.job_id, r.scheduled_at, r.lease_token, r.limited AS has_overlap_policy
FROM runs r
WHERE r.partition_id = ANY(%(partitions)s) AND r.status = 'running' AND r.lease_expires_at < %(now)s
ORDER BY r.lease_expires_at LIMIT %(limit)s
"""

# Index: runs_pkey of the scheduled day. An attempt past its deadline ended by the timeout; any other lost its worker.
# An attempt that had not started, or whose Kubernetes Job another worker adopts, is queued again without counting.
REAP = f"""
WITH lost AS MATERIALIZED (
    SELECT r.*, j.name, j.namespace, j.task_kind AS job_kind, {POOL} AS pool, (coalesce(r.own, j.definition) #>> '{{retryPolicy,maxAttempts}}')::int AS max_attempts,
           coalesce(r.own, j.definition) #> '{{retryPolicy,noRetryOn}}' AS no_retry_on,
           coalesce(r.started_at + (coalesce(r.own, j.definition) #>> '{{retryPolicy,totalSec}}')::float8 * interval '1 second' <= %(now)s,
                    false) AS spent,
           w.why,
           r.task_kind IN ('workflow', 'kubernetes') OR (r.poll_url IS NOT NULL AND w.why <> 'timeout') OR r.attempt_started_at IS NULL AS keeps_attempt
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[])
         AS k (partition_id, job_id, scheduled_at, lease_token)
    JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
    CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
    CROSS JOIN LATERAL (SELECT CASE WHEN r.deadline_at <= %(now)s THEN 'timeout' ELSE 'lease_expired' END AS why) w
    WHERE r.lease_token = k.lease_token AND r.lease_expires_at < %(now)s
    FOR UPDATE OF r SKIP LOCKED
), verdict AS MATERIALIZED (
    SELECT *, CASE WHEN cancel_requested THEN 'cancelled'
                   WHEN task_kind = 'workflow' AND coalesce(deaths, 0) >= 9 AND attempt_started_at IS NOT NULL THEN 'failed'
                   WHEN keeps_attempt THEN 'queued'
                   WHEN attempt - coalesce(past_attempts, 0) < max_attempts AND NOT spent AND NOT coalesce(no_retry_on ? why, false) THEN 'queued'
                   ELSE 'failed' END AS outcome,
           CASE WHEN starts_with(lease_owner, 'callback:') THEN 'the target did not call back within the timeout; {NOT_STOPPED}'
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
    fired_at = CASE WHEN v.outcome = 'queued' THEN %(now)s ELSE r.fired_at END,
    finished_at = CASE WHEN v.outcome <> 'queued' THEN %(now)s END,
    reason = CASE WHEN v.outcome <> 'cancelled' THEN v.why WHEN r.reason = 'replaced' THEN r.reason ELSE 'cancelled' END,
    error = CASE WHEN v.outcome = 'cancelled' AND r.reason = 'replaced' THEN {_REPLACED} ELSE v.error_message END,
    lease_owner = CASE WHEN v.outcome = 'queued' THEN NULL ELSE r.lease_owner END,
    lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL
FROM verdict v
WHERE r.partition_id = v.partition_id AND r.job_id = v.job_id AND r.scheduled_at = v.scheduled_at
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, v.name, r.status, v.namespace, v.pool
"""

# Index: runs_queued. Messages can be lost without a crash; sending one again that is merely late does no harm.
# With a plain join the planner may reach the runs through their job, and read a whole fan-out for each of them.
UNCLAIMED = f"""
WITH old AS (
    SELECT r.partition_id, r.job_id, r.scheduled_at FROM runs r
    WHERE r.partition_id = ANY(%(partitions)s) AND r.status = 'queued' AND r.fired_at < %(now)s - %(age)s
    ORDER BY r.fired_at LIMIT %(limit)s FOR UPDATE SKIP LOCKED
)
UPDATE runs r SET fired_at = %(now)s
FROM old o CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = o.partition_id AND j.job_id = o.job_id LIMIT 1) j
WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND r.scheduled_at = o.scheduled_at
RETURNING r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, j.name, j.namespace,
          {POOL} AS pool
"""
