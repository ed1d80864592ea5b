-- End the activities and children of a workflow that has ended, and wake its links.
-- Unread requests to pause or cancel are deleted, because they would hold back children that outlive the workflow.
-- A client's request to a child that ends with its parent is set aside instead, for a repair; see `hand_over.py`.
CREATE OR REPLACE FUNCTION workflow_ended()
RETURNS trigger LANGUAGE plpgsql
SET enable_seqscan = off
AS $$
BEGIN
    PERFORM drop_own_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at),
        NEW.scheduled_at, NEW.scheduled_at + interval '1 hour', false, 'its workflow has ended');
    PERFORM FROM workflow_inbox WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id
        AND scheduled_at = NEW.scheduled_at AND kind IN ('pause', 'cancel');
    IF FOUND THEN
        UPDATE workflow_inbox SET answer = 'true' WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id
            AND scheduled_at = NEW.scheduled_at AND kind = 'cancel' AND item <> 'parent'
            AND NEW.error LIKE '%its workflow has ended';
        DELETE FROM workflow_inbox WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id
            AND scheduled_at = NEW.scheduled_at AND kind IN ('pause', 'cancel') AND answer IS NULL;
        PERFORM release_paused_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at));
    END IF;
    UPDATE workflow_links SET is_due = true WHERE job_id = NEW.job_id AND scheduled_at = NEW.scheduled_at;
    IF FOUND THEN
        PERFORM pg_notify('tocsin', 'links');
    END IF;
    RETURN NULL;
END
$$;
