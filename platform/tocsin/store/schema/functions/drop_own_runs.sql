-- Call `drop_runs` for the live activities and children of a workflow in this range of times.
CREATE OR REPLACE FUNCTION drop_own_runs(
    part smallint, own_job uuid, low timestamptz, high timestamptz, not_begun boolean, why text
)
RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan
AS $$
DECLARE times timestamptz[];
BEGIN
    times := ARRAY(
        SELECT scheduled_at FROM runs
        WHERE partition_id = part AND job_id = own_job AND scheduled_at BETWEEN low AND high
          AND (status IN ('scheduled', 'queued', 'running')) IS TRUE);
    IF times <> '{}' THEN
        PERFORM drop_runs(part, own_job, times, not_begun, why);
    END IF;
END
$$;
