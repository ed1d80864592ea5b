"""Statements about attempts that change no run; `store/transitions` has the others."""

from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL
from tocsin.store.run_sql.routing import MESSAGE_COLUMNS

# Index: jobs_pkey; in key order, like every statement that locks jobs, and before the runs.
LOCK_JOBS = """
SELECT 1 FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
  ON j.partition_id = k.partition_id AND j.job_id = k.job_id
ORDER BY j.partition_id, j.job_id FOR NO KEY UPDATE OF j
"""


KEPT_ATTEMPTS = 100  # of an activity, whose retries may have no limit

# Index: attempts_pkey of the scheduled days.
DELETE_OLD_ATTEMPTS = f"""
DELETE FROM attempts a
USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[])
      AS k (partition_id, job_id, scheduled_at, attempt)
WHERE a.partition_id = k.partition_id AND a.job_id = k.job_id AND a.scheduled_at = k.scheduled_at
  AND ON_DAYS(a.scheduled_at) AND a.attempt <= k.attempt - {KEPT_ATTEMPTS}
"""

# Index: jobs_pkey. Wakes the nodes when runs may wait for a permit that one of these jobs has released.
NOTIFY_LIMITS = """
SELECT pg_notify('tocsin', '') WHERE EXISTS (
    SELECT FROM unnest(%s::int2[], %s::uuid[]) AS k (partition_id, job_id)
    JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id WHERE j.gate IS NOT NULL
)
"""


# Index: all of runs_leased; IS TRUE prevents a probe, and the subquery an estimate, for each partition and
# day. Cost: an entry for each lease, and a row for each expired one. Returns the partitions that have any; takes no lock.
LOST = """
SELECT DISTINCT r.partition_id FROM live_runs r
WHERE (r.partition_id = ANY((SELECT %s::int2[])::int2[])) IS TRUE AND r.status = 'running'
  AND r.lease_expires_at >= %s AND r.lease_expires_at < (SELECT clock_timestamp())
"""

# Index: runs_leased. Cost: only expired leases.
EXPIRED = """
SELECT r.partition_id, r.job_id, r.scheduled_at, r.lease_token, r.limited AS has_overlap_policy
FROM live_runs r
WHERE r.partition_id = ANY(%(partitions)s) AND r.status = 'running' AND r.lease_expires_at < %(now)s
ORDER BY r.lease_expires_at LIMIT %(limit)s
"""

# Index: runs_pkey of the scheduled days, jobs_pkey. Locks the runs whose lease with this token is still expired.
LOCK_EXPIRED = """
SELECT r.job_id, r.scheduled_at, r.task_kind, r.attempt, r.past_attempts, r.cancel_requested, r.reason, r.deaths,
       r.suspension, r.lease_owner, r.lease_token, r.started_at, r.attempt_started_at, r.deadline_at, r.poll_url,
       r.begun_attempt, r.sent_attempt, r.sent_token, r.delivery, r.own ? 'reportsStart' AS reports_start,
       coalesce(r.own, j.definition) -> 'retryPolicy' AS retry_policy,
       CASE WHEN r.own IS NULL AND r.changed_task IS NULL THEN j.task_kind ELSE r.task_kind END AS next_kind
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[])
     AS k (partition_id, job_id, scheduled_at, lease_token)
JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
WHERE ON_DAYS(r.scheduled_at) AND r.lease_token = k.lease_token AND r.lease_expires_at < %(now)s
FOR UPDATE OF r SKIP LOCKED
"""

_IS_LAST_MESSAGE_OLD = "(republished_at >= (SELECT clock_timestamp()) - %(age)s::interval) IS NOT TRUE"
# Index: runs_queued. Cost: all runs that have been queued for `age`, so the firing thread does not execute it.
UNCLAIMED = f"""
SELECT job_id, scheduled_at FROM live_runs
WHERE partition_id = ANY(%(partitions)s) AND status = 'queued' AND fired_at < (SELECT clock_timestamp()) - %(age)s
  AND {_IS_LAST_MESSAGE_OLD}
ORDER BY fired_at LIMIT %(limit)s
"""

# Index: runs_queued, overflow_pkey, jobs_pkey. Cost: the runs that were queued in this time and are still unclaimed.
RECENTLY_QUEUED = f"""
SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, {MESSAGE_COLUMNS}
FROM (
    SELECT * FROM live_runs r WHERE partition_id = ANY(%(partitions)s) AND status = 'queued'
      AND fired_at BETWEEN (SELECT clock_timestamp()) - %(oldest)s::interval AND (SELECT clock_timestamp()) - %(age)s::interval
      AND {_IS_LAST_MESSAGE_OLD}
      AND NOT EXISTS (SELECT FROM overflow o WHERE o.job_id = r.job_id AND o.scheduled_at = r.scheduled_at
                      AND o.attempt = r.attempt OFFSET 0)
    LIMIT %(limit)s
) r, LATERAL (SELECT * FROM jobs j WHERE j.partition_id = r.partition_id AND j.job_id = r.job_id LIMIT 1) j
"""

# Index: triggers_pkey, jobs_pkey. A resume leaves out locked triggers.
LEFT_HELD = f"""
SELECT t.job_id, t.scheduled_at FROM triggers t JOIN jobs j USING (partition_id, job_id)
WHERE t.partition_id = ANY(%s::int2[]) AND t.fire_at = {HELD_UNTIL_SQL} AND t.kind = 'run' AND NOT j.paused
"""

# Index: runs_limited. Cost: all live runs of jobs with an overlap policy.
JOBS_WITH_WAITING_RUNS = """
SELECT DISTINCT job_id FROM live_runs WHERE limited AND status = 'waiting' AND partition_id = ANY(%s::int2[])
"""
