-- Insert the row of a run into `workflows`, and mark the rows that it replaces.
-- The settings leave each statement one good plan, also while the table is nearly empty.
CREATE OR REPLACE FUNCTION record_workflow(
    part smallint, job uuid, at timestamptz, created timestamptz, own jsonb, rerun_of timestamptz,
    stands_for timestamptz, is_live boolean
)
RETURNS workflows LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off
SET enable_bitmapscan = off
AS $$
DECLARE
    w workflows; parent workflows; earlier workflows; of_parent jsonb; continued text;
BEGIN
    SELECT namespace, name, coalesce(definition #>> '{task,workflow,name}', '')
    INTO w.namespace, w.name, w.function FROM jobs WHERE partition_id = part AND job_id = job;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    w.partition_id := part; w.job_id := job; w.scheduled_at := at; w.started_at := created; w.path := '';
    w.root_job := job; w.root_at := at; w.repair_job := job; w.repair_at := at;
    w.lineage := lineage_of(job, at); w.is_current := true;
    IF own IS NOT NULL THEN
        w.function := coalesce(
            own #>> '{task,workflow,start,workflow}', own #>> '{task,workflow,name}', '');
        of_parent := coalesce(own -> 'of', own -> 'parent');
        continued := own #>> '{task,workflow,runId}';
        IF continued IS NOT NULL THEN
            earlier := workflow_of(part, substr(continued, 5, 32)::uuid, timestamptz 'epoch'
                + ('x00' || right(continued, 14))::bit(64)::int8 * interval '1 microsecond', at);
        END IF;
        parent := workflow_of(part, (of_parent ->> 'job')::uuid, (of_parent ->> 'at')::timestamptz, at);
        IF parent.job_id IS NOT NULL THEN
            w.path := parent.path || '/' || coalesce(own ->> 'id', own ->> 'seq');
            w.root_job := parent.root_job; w.root_at := parent.root_at; w.parent_lineage := parent.lineage;
            IF own ? 'of' THEN
                w.repair_job := parent.repair_job; w.repair_at := parent.repair_at;
            END IF;
        END IF;
        w.lineage := coalesce(earlier.lineage, w.lineage);
    ELSIF rerun_of IS NOT NULL THEN
        earlier := workflow_of(part, job, rerun_of, at);
        IF stands_for IS NOT NULL THEN
            w.lineage := coalesce(earlier.lineage, lineage_of(job, stands_for));
        END IF;
    END IF;
    IF earlier.job_id IS NOT NULL THEN
        UPDATE workflows SET replaced_by_job = job, replaced_by_at = at
        WHERE partition_id = part AND job_id = earlier.job_id AND scheduled_at = earlier.scheduled_at
          AND (replaced_by_at >= at) IS NOT TRUE;
    END IF;
    IF own IS NULL AND EXISTS (
        SELECT FROM workflows WHERE partition_id = part AND job_id = job AND scheduled_at > at) THEN
        w.is_current := is_live AND EXISTS (
            SELECT FROM workflow_jobs WHERE partition_id = part AND job_id = job AND sort = 'started');
    END IF;
    -- A redrive executes the present function of a declared job, but the original one of a started workflow.
    INSERT INTO workflows SELECT w.* ON CONFLICT (partition_id, job_id, scheduled_at)
    DO UPDATE SET lineage = excluded.lineage, is_current = excluded.is_current, function = CASE
        WHEN own IS NULL AND NOT EXISTS (
            SELECT FROM workflow_jobs j WHERE j.partition_id = part AND j.job_id = job AND j.sort <> 'job')
        THEN excluded.function ELSE workflows.function END;
    IF own IS NULL AND w.is_current THEN
        UPDATE workflows SET is_current = false WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM workflows WHERE job_id = job AND is_current AND path = '' AND scheduled_at <> at
            FOR NO KEY UPDATE SKIP LOCKED));
    END IF;
    RETURN w;
END
$$;
