"""Parts of the statements about the live runs of edited jobs."""

SAME_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
SAME_JOB = "x.partition_id = e.partition_id AND x.job_id = e.job_id"
# The live runs `r` of the jobs in `edits e`.
# Index: triggers_job, upstream_waits_pkey, gate_queue_pkey, runs_queued, runs_leased, runs_limited; runs_pkey for
# workflows, which sleep without a trigger. Cost: the live runs of these jobs, and the history of workflow jobs.
LIVE_RUNS = f"""FROM edits e CROSS JOIN LATERAL (
        SELECT scheduled_at FROM triggers x WHERE {SAME_JOB} AND kind = 'run'
        UNION SELECT scheduled_at FROM upstream_waits x WHERE {SAME_JOB}
        UNION SELECT scheduled_at FROM gate_queue x WHERE {SAME_JOB}
        UNION SELECT scheduled_at FROM runs x WHERE {SAME_JOB} AND status = 'queued'
        UNION SELECT scheduled_at FROM runs x WHERE {SAME_JOB} AND status = 'running'
        UNION SELECT scheduled_at FROM runs x WHERE {SAME_JOB} AND limited
              AND status IN ('scheduled', 'waiting', 'queued', 'running')
        UNION SELECT scheduled_at FROM runs x WHERE e.was_workflow AND {SAME_JOB} AND finished_at IS NULL
    ) k JOIN runs r ON r.partition_id = e.partition_id AND r.job_id = e.job_id AND r.scheduled_at = k.scheduled_at
    WHERE r.finished_at IS NULL AND r.own IS NULL"""
LOCK_RUNS = "ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r"
