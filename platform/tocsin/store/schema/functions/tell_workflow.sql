-- Add an item to a workflow's inbox and wake the workflow; return whether it can still receive the item.
-- The run is locked, so the transaction that ends a workflow task sees this item, or this one sees that end.
CREATE OR REPLACE FUNCTION tell_workflow(
    part smallint, job uuid, nominal timestamptz, what text, number text, about jsonb
)
RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan
AS $$
DECLARE run record;
BEGIN
    SELECT status, attempt, job_version, reason INTO run FROM runs
    WHERE partition_id = part AND job_id = job AND scheduled_at = nominal FOR NO KEY UPDATE;
    IF run.status IS NULL OR run.status IN ('succeeded', 'failed', 'cancelled', 'skipped') THEN
        RETURN false;
    END IF;
    INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, kind, item, data)
    VALUES (part, job, nominal, what, number, about) ON CONFLICT DO NOTHING;
    IF run.status = 'scheduled' AND run.attempt > 0 AND run.reason IS DISTINCT FROM 'paused' THEN
        INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
        VALUES (part, clock_timestamp(), job, nominal, 'run', run.job_version, run.attempt)
        ON CONFLICT DO NOTHING;
        PERFORM pg_notify('tocsin', part::text);
    END IF;
    RETURN true;
END
$$;
