"""SQL for the workers that get a run."""

# The pool of the run `r` of the job `j`, as `config.queues.release_pool` names it.
POOL = "concat_ws('@', coalesce(r.own ->> 'pool', j.pool), r.release)"

# Ends a statement whose query `live` has locked runs, and gives the queued ones back to the nodes. A node sends a run
# with one of these reasons again, as the same attempt and without another admission.
SEND_AGAIN = """recalled AS (
    UPDATE runs x SET status = 'scheduled',
           reason = CASE WHEN r.reason IN ('handed_over', 'polling', 'sleeping') THEN r.reason ELSE 'limit' END
    FROM live r WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at
      AND r.status = 'queued'
    RETURNING x.partition_id, x.job_id, x.scheduled_at, x.job_version, x.attempt
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, attempt FROM recalled
ON CONFLICT DO NOTHING"""
