"""Statement that gives triggers to the waiting runs of jobs in turn, as many as their overlap policies allow."""

from tocsin.store.run_sql.accounts import DUE_AT, HAS_REQUESTED_TIME, IS_UNBEGUN

# Whether the run `r` is a requested run (`store/runs/requested_runs.py`), or repeats another run.
IS_REQUESTED = f"""(r.past_attempts IS NOT NULL OR r.origin IN ('rerun', 'backfill') OR r.stands_for IS NOT NULL
    OR {HAS_REQUESTED_TIME})"""
# Whether the run `r` of a backfill counts as active, although it has not begun.
IS_UNBEGUN_BACKFILL = f"""r.origin = 'backfill' AND r.status IN ('queued', 'scheduled') AND r.attempt > 0
    AND {IS_UNBEGUN}"""
# The runs of a backfill have the tier `batch`, and all others have that of their job `j`.
_TURN = f"""r.origin = 'backfill' AND j.tier <> 'batch',
    CASE WHEN {IS_REQUESTED} THEN {DUE_AT} ELSE r.scheduled_at END, r.scheduled_at"""
# The runs that the overlap policy of the job `k` counts. Without OFFSET 0, a plan that was made while few runs were
# live compares each job with all of them, just when they are many.
LIVE_RUNS_OF_JOB = """(
        SELECT * FROM live_runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
          AND r.limited AND r.status IN ('scheduled', 'waiting', 'queued', 'running') OFFSET 0)"""
# Index: runs_limited, one probe per job and recent day. Cost: the live runs of these jobs, bounded by their
# max_running, queue_limit and requested runs. A run that already has a trigger gets no second one.
RELEASE_OF_JOBS = f"""
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT w.partition_id, w.now, w.job_id, w.scheduled_at, 'run', w.job_version, 1, true
FROM (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.status, r.job_version, j.max_running, c.now,
           count(*) FILTER (WHERE r.status IN ('queued', 'running') OR (r.status = 'scheduled' AND r.attempt > 0))
               OVER job AS active,
           count(*) FILTER (WHERE r.status = 'waiting') OVER (job ORDER BY {_TURN}) AS place
    FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
    JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id
    CROSS JOIN LATERAL {LIVE_RUNS_OF_JOB} r
    CROSS JOIN (SELECT clock_timestamp() AS now) c
    WINDOW job AS (PARTITION BY r.partition_id, r.job_id)
) w
WHERE w.status = 'waiting' AND w.active + w.place <= w.max_running
  AND NOT EXISTS (SELECT FROM triggers t WHERE t.partition_id = w.partition_id AND t.job_id = w.job_id
                  AND t.scheduled_at = w.scheduled_at AND t.kind = 'run' OFFSET 0)
ON CONFLICT DO NOTHING
RETURNING 1
"""
