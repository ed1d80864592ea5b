-- Return the row of an earlier run in `workflows`. A run of 0.4.0 gets its row when a later run refers to it.
CREATE OR REPLACE FUNCTION workflow_of(part smallint, job uuid, at timestamptz, before timestamptz)
RETURNS workflows LANGUAGE plpgsql
AS $$
DECLARE w workflows;
BEGIN
    IF (at < before) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    SELECT * INTO w FROM workflows WHERE partition_id = part AND job_id = job AND scheduled_at = at;
    IF NOT FOUND THEN
        EXECUTE 'SELECT w.* FROM runs r, record_workflow(r.partition_id, r.job_id, r.scheduled_at, r.created_at,
            r.own, r.rerun_of,
            r.stands_for, r.finished_at IS NULL) w
                 WHERE r.partition_id = $1 AND r.job_id = $2 AND r.scheduled_at = $3 AND r.task_kind = $4'
        INTO w USING part, job, at, 'workflow';
    END IF;
    RETURN w;
END
$$;
