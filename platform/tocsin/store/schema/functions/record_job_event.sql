-- Record an event for the notifications of a job. The trigger's argument names the kind of event.
CREATE OR REPLACE FUNCTION record_job_event()
RETURNS trigger LANGUAGE plpgsql
AS $$
DECLARE
    event_source text := TG_ARGV[0];
    key_at timestamptz;
    written_at timestamptz;
BEGIN
    IF current_setting('tocsin.mover', true) = 'on' THEN
        RETURN NULL;
    END IF;
    CASE event_source
        WHEN 'failure' THEN key_at := NEW.scheduled_at; written_at := NEW.failed_at;
        WHEN 'skip' THEN key_at := NEW.scheduled_at; written_at := NEW.finished_at;
        WHEN 'gap' THEN key_at := NEW.first_at; written_at := NEW.created_at;
        WHEN 'pause' THEN key_at := NEW.updated_at; written_at := NEW.updated_at;
        WHEN 'breach' THEN key_at := NEW.scheduled_at; written_at := NEW.created_at; event_source := NEW.level;
    END CASE;
    INSERT INTO job_events SELECT partition_id, job_id, key_at, event_source, namespace, written_at FROM jobs
    WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND extras ? 'notify' AND deleted_at IS NULL
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END
$$;
