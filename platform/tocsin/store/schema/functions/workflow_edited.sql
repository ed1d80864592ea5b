-- Give the workflows of an edited job that have not started the name of the new function.
CREATE OR REPLACE FUNCTION workflow_edited()
RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    UPDATE workflows w SET function = NEW.definition #>> '{task,workflow,name}'
    WHERE w.partition_id = NEW.partition_id AND w.job_id = NEW.job_id AND w.scheduled_at = ANY(ARRAY(
        SELECT scheduled_at FROM live_runs
        WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND started_at IS NULL));
    RETURN NULL;
END
$$;
