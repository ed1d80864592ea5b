"""Statements that store what Celery workers report about their tasks. They follow the rules of `attempts`.

With the token of an expired lease a report takes the run back, so that any later copy of its message is refused.
"""

from tocsin.store import earlier_releases
from tocsin.store.run_sql import time_limits

_AWAITED = f"status = 'running', suspension = 'callback', lease_owner = {earlier_releases.CALLBACK_OWNER}, reason = NULL, error = NULL"

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. Changes only the row version
# that `attempts/task_reports.py` has read. An earlier copy of the message may report until this one starts.
STORE_PROGRESS = f"""
WITH reported AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(versions)s::text[],
                         %(tokens)s::uuid[], %(starts)s::bool[], %(deliveries)s::jsonb[], %(deadlines)s::timestamptz[],
                         %(lease_ends)s::timestamptz[], %(notes)s::text[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, version, token, is_start, delivery, deadline, lease_end, note, n)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET {_AWAITED}, lease_token = p.token, lease_expires_at = p.lease_end, deadline_at = p.deadline,
       delivery = p.delivery, sent_token = CASE WHEN NOT p.is_start THEN nullif(r.sent_token, p.token) END, sent_attempt = NULL,
       begun_attempt = CASE WHEN p.delivery ->> 'state' = 'running' THEN r.attempt END,
       progress_note = coalesce(p.note, r.progress_note)
FROM reported p
WHERE r.partition_id = p.partition_id AND r.job_id = p.job_id AND r.scheduled_at = p.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.xmin::text = p.version
RETURNING p.n
"""

# Index: runs_pkey. Gives the run its expired lease again, so that the reaper has a worker judge it without a delay.
OVERTAKE = f"""
UPDATE runs r SET {_AWAITED}, lease_token = r.sent_token, lease_expires_at = clock_timestamp(), deadline_at = clock_timestamp(),
       delivery = coalesce(r.delivery, '{{}}') || jsonb_build_object('overtakenToken', r.sent_token)
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(at)s
  AND r.status IN ('scheduled', 'queued', 'running') AND r.sent_attempt = r.attempt AND r.begun_attempt IS DISTINCT FROM r.attempt
  AND r.sent_token || '/' || coalesce(r.delivery ->> 'sequence', '0') = %(token)s
  AND r.delivery ->> 'overtakenToken' IS DISTINCT FROM r.sent_token::text
"""

# Index: runs_pkey, jobs_pkey. For the hook of 0.5.0, which sends no heartbeats: each report restarts the timeout after
# `delay`.
TARGET_STATE = f"""
UPDATE runs r SET {_AWAITED}, lease_token = %(token)s, sent_token = NULL, sent_attempt = NULL,
       begun_attempt = CASE WHEN %(has_begun)s THEN r.attempt END, progress_note = coalesce(%(note)s, r.progress_note),
       delivery = CASE WHEN r.delivery IS NOT NULL THEN '{{}}'::jsonb END,
       (deadline_at, lease_expires_at) = (SELECT until, until FROM least(
           clock_timestamp() + %(delay)s + {time_limits.timeout("j")}, r.started_at + {time_limits.total("j")}) until)
FROM jobs j
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(scheduled_at)s
  AND j.partition_id = r.partition_id AND j.job_id = r.job_id AND NOT r.cancel_requested
  AND (r.lease_token = %(token)s OR (r.sent_token = %(token)s AND r.status IN ('scheduled', 'queued', 'running')))
"""
