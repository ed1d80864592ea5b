-- End runs that a workflow no longer needs. Triggers are locked first, in the same order as by a node.
-- IS TRUE makes the planner hash the times instead of joining them, whatever sizes it estimates.
CREATE OR REPLACE FUNCTION drop_runs(part smallint, own_job uuid, times timestamptz[], not_begun boolean, why text)
RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan
AS $$
DECLARE low timestamptz; high timestamptz;
BEGIN
    SELECT min(at), max(at) INTO low, high FROM unnest(times) AS at;
    PERFORM tell_workflow(part, own_job, scheduled_at, 'cancel', 'parent', jsonb_build_object('reason', why))
    FROM runs
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
      AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
      AND (NOT not_begun OR started_at IS NULL) AND own ->> 'onParentEnd' = 'cancel' ORDER BY scheduled_at;
    times := ARRAY(
        SELECT scheduled_at FROM runs
        WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
          AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
          AND (NOT not_begun OR started_at IS NULL)
          AND coalesce(own ->> 'onParentEnd', '') NOT IN ('abandon', 'cancel'));
    IF times = '{}' THEN
        RETURN;
    END IF;
    DELETE FROM triggers
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE;
    PERFORM FROM runs
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
      AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
      AND (NOT not_begun OR started_at IS NULL) ORDER BY scheduled_at FOR NO KEY UPDATE;
    UPDATE runs SET cancel_requested = true, status = 'cancelled', finished_at = clock_timestamp(),
        error = CASE WHEN not_begun THEN 'no worker of its pool started it in time' ELSE why END,
        reason = CASE WHEN not_begun THEN 'schedule_to_start' ELSE 'cancelled' END,
        lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, sent_secrets = NULL, suspension = NULL
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
      AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
      AND (NOT not_begun OR started_at IS NULL) AND (status <> 'running' OR suspension = 'callback');
    UPDATE runs SET cancel_requested = true
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
      AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
      AND (NOT not_begun OR started_at IS NULL);
    PERFORM pg_notify('tocsin_cancel', 'run_' || replace(own_job::text, '-', '')
        || lpad(to_hex((extract(epoch FROM scheduled_at) * 1000000)::int8), 14, '0'))
    FROM runs
    WHERE partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE
      AND scheduled_at BETWEEN low AND high AND (status IN ('scheduled', 'queued', 'running')) IS TRUE
      AND (NOT not_begun OR started_at IS NULL);
END
$$;
