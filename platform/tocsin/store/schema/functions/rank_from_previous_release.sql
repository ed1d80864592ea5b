-- Give a row of `gate_queue` that a process of 0.6.0 writes the rank of its job's tier, so that no later run overtakes it.
CREATE OR REPLACE FUNCTION rank_from_previous_release()
RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    NEW.rank := CASE WHEN NEW.requested_at = 'epoch' THEN -1 ELSE coalesce((
        SELECT array_position('{critical,default,batch}', tier) - 1 FROM jobs
        WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id), 1) END;
    RETURN NEW;
END
$$;
