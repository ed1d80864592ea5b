-- Record an event for a job that sends a notification when a run has printed output.
CREATE OR REPLACE FUNCTION record_output_event()
RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO job_events
    SELECT partition_id, job_id, NEW.scheduled_at, 'output', namespace, NEW.finished_at FROM jobs
    WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND extras #> '{notify,on}' ? 'output'
      AND deleted_at IS NULL AND current_setting('tocsin.mover', true) IS DISTINCT FROM 'on'
    ON CONFLICT DO NOTHING;
    RETURN NULL;
END
$$;
