-- Make the runs due that wait because their workflow was paused.
CREATE OR REPLACE FUNCTION release_paused_runs(part smallint, own_job uuid)
RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan
AS $$
DECLARE low timestamptz; high timestamptz;
BEGIN
    SELECT min(scheduled_at), max(scheduled_at) INTO low, high FROM triggers
    WHERE partition_id = part AND job_id = own_job;
    UPDATE triggers t SET fire_at = clock_timestamp()
    WHERE t.partition_id = part AND t.job_id = own_job AND t.fire_at > clock_timestamp() AND (
        SELECT r.suspension FROM runs r WHERE r.partition_id = part AND r.job_id = own_job
        AND r.scheduled_at = t.scheduled_at AND r.scheduled_at BETWEEN low AND high) = 'pause';
    PERFORM pg_notify('tocsin', part::text);
END
$$;
