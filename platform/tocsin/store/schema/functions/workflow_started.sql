-- Record a new run of a workflow.
CREATE OR REPLACE FUNCTION workflow_started()
RETURNS trigger LANGUAGE plpgsql
AS $$
DECLARE w workflows;
BEGIN
    IF current_setting('tocsin.mover', true) IS DISTINCT FROM 'on' THEN
        w := record_workflow(NEW.partition_id, NEW.job_id, NEW.scheduled_at, NEW.created_at, NEW.own, NEW.rerun_of,
            NEW.stands_for, NEW.finished_at IS NULL);
    END IF;
    RETURN NULL;
END
$$;
