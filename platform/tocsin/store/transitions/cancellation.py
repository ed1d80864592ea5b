"""Statements that end runs on request, or for a newer run of their job.

The function `drop_runs` of the database does the same for the activities and children that a workflow gives up.
"""

from tocsin.model.status import NOT_STOPPED
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.overlap_queue import IS_REQUESTED

_RUNS = """partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = ANY(%(times)s::timestamptz[])
  AND ON_DAYS(scheduled_at)"""

# Index: runs_pkey of the scheduled days. For locked live runs that end without a worker.
CANCEL = f"""
UPDATE runs r SET status = 'cancelled', reason = %(reason)s, cancel_requested = true, finished_at = (SELECT clock_timestamp()),
       error = %(error)s::text || CASE WHEN suspension = 'callback' OR poll_url IS NOT NULL THEN '; {NOT_STOPPED}' ELSE '' END,
       account = CASE WHEN reason = 'job_paused' THEN {accounts.appended(accounts.PAUSE_WAIT)} ELSE account END,
       lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, sent_secrets = NULL, suspension = NULL
WHERE {_RUNS} AND finished_at IS NULL
"""

# Index: runs_pkey of the scheduled days. The worker ends the run when a heartbeat returns the request.
REQUEST_CANCEL = f"UPDATE runs SET cancel_requested = true WHERE {_RUNS} AND lease_token IS NOT NULL"

# Index: runs_limited. Policy `cancel_running`: ends all runs before the newest one, except requested runs. A
# run that no worker executes ends immediately; others are asked to end, and keep this reason when they do. A remaining trigger
# has no effect. `place` is the turn of an unbegun run in the queue for permits; one that has its permit is first.
REPLACE = f"""
WITH others AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at,
           r.status = 'running' AND r.suspension IS NULL AS asked,
           CASE WHEN r.status <> 'waiting' AND {accounts.IS_UNBEGUN} THEN coalesce((
               SELECT coalesce(q.requested_at, q.scheduled_at) FROM gate_queue q WHERE q.partition_id = r.partition_id
                 AND q.job_id = r.job_id AND q.scheduled_at = r.scheduled_at), 'epoch') END AS place
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(newest)s::timestamptz[]) AS k (partition_id, job_id, newest)
    JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at < k.newest
    WHERE r.limited AND (r.status IN ('waiting', 'queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0))
      AND ON_DAYS(r.scheduled_at) AND NOT {IS_REQUESTED}
    ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
)
UPDATE runs r SET cancel_requested = true, status = CASE WHEN o.asked THEN r.status WHEN r.status = 'waiting' THEN 'skipped' ELSE 'cancelled' END,
       reason = CASE WHEN o.asked AND r.cancel_requested THEN r.reason ELSE 'replaced' END,
       finished_at = CASE WHEN NOT o.asked THEN %(now)s::timestamptz END,
       lease_token = CASE WHEN o.asked THEN r.lease_token END, lease_expires_at = CASE WHEN o.asked THEN r.lease_expires_at END,
       deadline_at = CASE WHEN o.asked THEN r.deadline_at END, sent_secrets = CASE WHEN o.asked THEN r.sent_secrets END,
       suspension = NULL
FROM others o
WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND r.scheduled_at = o.scheduled_at AND ON_DAYS(r.scheduled_at)
RETURNING r.job_id, r.scheduled_at, o.asked, o.place
"""

# Index: runs_limited. Ends the oldest run that waits for a worker's return or behind requested runs, as a
# worker would end a missed one.
DROP_OLDEST = f"""
UPDATE runs x SET status = 'skipped', reason = 'replaced', attempt = 1, error = %(error)s, finished_at = %(now)s
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) AS k (partition_id, job_id), LATERAL (
    SELECT min(r.scheduled_at) AS scheduled_at FROM live_runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.limited AND r.status = 'waiting' AND r.origin = 'schedule' AND NOT {IS_REQUESTED} GROUP BY r.job_id
) oldest
WHERE x.partition_id = k.partition_id AND x.job_id = k.job_id AND x.scheduled_at = oldest.scheduled_at AND ON_DAYS(x.scheduled_at)
"""

# Index: runs_pkey. Policy `skip`: ends the waiting runs of each job from `first` to before `until` as missed ones; with
# `keeps_latest`, the newest of them stays. A remaining trigger has no effect.
DROP_MISSED = f"""
WITH missed AS MATERIALIZED (
    SELECT r.* FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::timestamptz[], %s::bool[])
         AS k (partition_id, job_id, first, until, keeps_latest)
    CROSS JOIN LATERAL (
        SELECT r.partition_id, r.job_id, r.scheduled_at FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at >= k.first AND r.scheduled_at < k.until
          AND ON_DAYS(r.scheduled_at) AND r.limited AND r.status = 'waiting' AND r.origin = 'schedule'
          AND NOT {IS_REQUESTED} AND NOT {accounts.WAS_PAUSED}
        ORDER BY r.scheduled_at DESC OFFSET k.keeps_latest::int) r
)
UPDATE runs r SET status = 'skipped', reason = 'replaced', attempt = 1, finished_at = %s,
       error = 'an earlier run of the job had waited for longer than catchUp.window'
FROM missed m
WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND r.scheduled_at = m.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.status = 'waiting'
RETURNING r.partition_id, r.job_id, r.scheduled_at
"""

# Index: runs_pkey. Policy `skip`: ends the waiting runs of each job from `first` to before `free_at`; see
# `store/triggers/skip_backlog.py`. A remaining trigger has no effect.
SKIP_OVERLAPPED = f"""
UPDATE runs r SET status = 'skipped', reason = 'overlap', finished_at = %s
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::timestamptz[]) AS k (partition_id, job_id, first, free_at)
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at >= k.first AND r.scheduled_at < k.free_at
  AND ON_DAYS(r.scheduled_at) AND r.limited AND r.status = 'waiting' AND r.origin = 'schedule' AND NOT {IS_REQUESTED}
RETURNING r.partition_id, r.job_id, r.scheduled_at
"""
