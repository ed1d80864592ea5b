"""Statement that gives triggers to the oldest waiting runs of jobs, as many as their overlap policies allow."""

# Whether the run `r` repeats a failure, which has left the list of failures for it.
REPEATS_FAILURE = "(r.past_attempts IS NOT NULL OR (r.origin = 'rerun' AND r.task_kind = 'workflow'))"
# Index: runs_limited, one probe per job and recent day. Cost: the live runs of these jobs, bounded by their
# max_running and queue_limit. A run that already has a trigger keeps it and gets no second one.
RELEASE_OF_JOBS = """
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT w.partition_id, w.now, w.job_id, w.scheduled_at, 'run', w.job_version, 1, true
FROM (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.status, r.job_version, j.max_running, c.now,
           count(*) FILTER (WHERE r.status IN ('queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0))
               OVER job AS active,
           count(*) FILTER (WHERE r.status = 'waiting') OVER (job ORDER BY r.scheduled_at) AS place
    FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
    JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id
    JOIN live_runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id
    CROSS JOIN (SELECT clock_timestamp() AS now) c
    WHERE r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running')
    WINDOW job AS (PARTITION BY r.partition_id, r.job_id)
) w
WHERE w.status = 'waiting' AND w.active + w.place <= w.max_running
  AND NOT EXISTS (SELECT FROM triggers t WHERE t.partition_id = w.partition_id AND t.job_id = w.job_id
                  AND t.scheduled_at = w.scheduled_at AND t.kind = 'run')
ON CONFLICT DO NOTHING
RETURNING 1
"""
