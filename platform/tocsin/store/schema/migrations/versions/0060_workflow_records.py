"""A row for each workflow, which triggers write, and the links between workflows of different partitions."""

from __future__ import annotations

from alembic import op

revision = "0060"
down_revision = "0059"

_TABLES = """
CREATE TABLE workflows (
    partition_id smallint NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL,
    namespace text NOT NULL, name text NOT NULL, path text NOT NULL, function text NOT NULL,
    started_at timestamptz NOT NULL, root_job uuid NOT NULL, root_at timestamptz NOT NULL,
    repair_job uuid NOT NULL, repair_at timestamptz NOT NULL, lineage uuid NOT NULL, parent_lineage uuid,
    is_current boolean NOT NULL, replaced_by_job uuid, replaced_by_at timestamptz,
    linked_job uuid, linked_at timestamptz,
    PRIMARY KEY (partition_id, job_id, scheduled_at));
CREATE INDEX workflows_team ON workflows (namespace, is_current, started_at, job_id, scheduled_at);
CREATE INDEX workflows_current ON workflows (job_id) WHERE is_current AND path = '';
CREATE INDEX workflows_children ON workflows (parent_lineage, "right"(path, 200)) WHERE parent_lineage IS NOT NULL;
CREATE INDEX workflows_age ON workflows (started_at);
COMMENT ON TABLE workflows IS 'Identity of each run of a workflow, however it was started; written by triggers';
CREATE TABLE workflow_links (
    partition_id smallint NOT NULL, lineage uuid NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL,
    link_job uuid NOT NULL, link_at timestamptz NOT NULL, parent_run text, parent_id text,
    is_due boolean NOT NULL DEFAULT false,
    PRIMARY KEY (partition_id, lineage));
CREATE INDEX workflow_links_run ON workflow_links (job_id, scheduled_at);
CREATE INDEX workflow_links_due ON workflow_links (partition_id) WHERE is_due;
COMMENT ON TABLE workflow_links IS 'Parents of workflows that have an ID of their own, in the partition of that ID'
"""
# The triggers write with the rights of the caller.
_GRANTS = """
DO $$ DECLARE item record; BEGIN
    FOR item IN SELECT (aclexplode(relacl)).* FROM pg_class WHERE oid = 'workflow_jobs'::regclass LOOP
        EXECUTE 'GRANT ' || item.privilege_type || ' ON workflows, workflow_links TO '
            || CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END;
    END LOOP;
END $$
"""
# Each statement has one good plan, also while the table is nearly empty.
_PLANS = "SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off"
_LINEAGE = """
CREATE FUNCTION lineage_of(job uuid, at timestamptz) RETURNS uuid LANGUAGE sql STABLE PARALLEL SAFE
AS $$ SELECT md5(job::text || (extract(epoch FROM at) * 1000000)::int8::text)::uuid $$
"""
_RECORD = f"""
CREATE FUNCTION record_workflow(
    part smallint, job uuid, at timestamptz, created timestamptz, own jsonb, rerun_of timestamptz,
    stands_for timestamptz, is_live boolean
) RETURNS workflows LANGUAGE plpgsql {_PLANS} AS $$
DECLARE
    w workflows; parent workflows; earlier workflows; of_parent jsonb; continued text;
BEGIN
    SELECT namespace, name, coalesce(definition #>> '{{task,workflow,name}}', '')
    INTO w.namespace, w.name, w.function FROM jobs WHERE partition_id = part AND job_id = job;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    w.partition_id := part; w.job_id := job; w.scheduled_at := at; w.started_at := created; w.path := '';
    w.root_job := job; w.root_at := at; w.repair_job := job; w.repair_at := at;
    w.lineage := lineage_of(job, at); w.is_current := true;
    IF own IS NOT NULL THEN
        w.function := coalesce(
            own #>> '{{task,workflow,start,workflow}}', own #>> '{{task,workflow,name}}', '');
        of_parent := coalesce(own -> 'of', own -> 'parent');
        continued := own #>> '{{task,workflow,runId}}';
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
    INSERT INTO workflows SELECT w.* ON CONFLICT (partition_id, job_id, scheduled_at)
    DO UPDATE SET lineage = excluded.lineage, is_current = excluded.is_current;
    IF own IS NULL AND w.is_current THEN
        UPDATE workflows SET is_current = false WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM workflows WHERE job_id = job AND is_current AND path = '' AND scheduled_at <> at
            FOR NO KEY UPDATE SKIP LOCKED));
    END IF;
    RETURN w;
END $$
"""
_ARGUMENTS = """{0}.partition_id, {0}.job_id, {0}.scheduled_at, {0}.created_at, {0}.own, {0}.rerun_of,
            {0}.stands_for, {0}.finished_at IS NULL"""
# A run from before this revision gets its row when a later run refers to it.
_READ = f"""
CREATE FUNCTION workflow_of(part smallint, job uuid, at timestamptz, before timestamptz) RETURNS workflows
LANGUAGE plpgsql AS $$
DECLARE w workflows;
BEGIN
    IF (at < before) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    SELECT * INTO w FROM workflows WHERE partition_id = part AND job_id = job AND scheduled_at = at;
    IF NOT FOUND THEN
        EXECUTE 'SELECT w.* FROM runs r, record_workflow({_ARGUMENTS.format("r")}) w
                 WHERE r.partition_id = $1 AND r.job_id = $2 AND r.scheduled_at = $3 AND r.task_kind = $4'
        INTO w USING part, job, at, 'workflow';
    END IF;
    RETURN w;
END $$
"""
_STARTED = f"""
CREATE FUNCTION workflow_started() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE w workflows;
BEGIN
    IF current_setting('tocsin.mover', true) IS DISTINCT FROM 'on' THEN
        w := record_workflow({_ARGUMENTS.format("NEW")});
    END IF;
    RETURN NULL;
END $$
"""
_EDITED = """
CREATE FUNCTION workflow_edited() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE workflows w SET function = NEW.definition #>> '{task,workflow,name}'
    WHERE w.partition_id = NEW.partition_id AND w.job_id = NEW.job_id AND w.scheduled_at = ANY(ARRAY(
        SELECT scheduled_at FROM live_runs
        WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND started_at IS NULL));
    RETURN NULL;
END $$
"""
_ENDED = """
CREATE OR REPLACE FUNCTION workflow_ended() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
    BEGIN
        PERFORM drop_own_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at),
            NEW.scheduled_at, NEW.scheduled_at + interval '1 hour', false, 'its workflow has ended');
        DELETE FROM workflow_inbox WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id
            AND scheduled_at = NEW.scheduled_at AND kind IN ('pause', 'cancel');
        IF FOUND THEN
            PERFORM release_paused_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at));
        END IF;
        UPDATE workflow_links SET is_due = true WHERE job_id = NEW.job_id AND scheduled_at = NEW.scheduled_at;
        IF FOUND THEN
            PERFORM pg_notify('tocsin', 'links');
        END IF;
        RETURN NULL;
    END $$
"""
# Runs that answer queries have the kind of a workflow too.
_IS_WORKFLOW = "NEW.task_kind = 'workflow' AND (NEW.own IS NULL OR NEW.origin = 'workflow')"
_FUNCTION = "definition #>> '{task,workflow,name}'"
# In the order in which transactions lock the tables. The updates are an edit of the kind, a redrive and a reset.
_TRIGGERS = f"""
CREATE TRIGGER workflow_edited AFTER UPDATE OF definition ON jobs FOR EACH ROW
WHEN (OLD.{_FUNCTION} <> NEW.{_FUNCTION}) EXECUTE FUNCTION workflow_edited();
CREATE TRIGGER workflow_started AFTER INSERT ON runs FOR EACH ROW
WHEN ({_IS_WORKFLOW}) EXECUTE FUNCTION workflow_started();
CREATE TRIGGER workflow_restarted AFTER UPDATE OF task_kind, past_attempts, stands_for ON runs FOR EACH ROW
WHEN ({_IS_WORKFLOW} AND (OLD.task_kind <> 'workflow' OR OLD.past_attempts IS DISTINCT FROM NEW.past_attempts
                          OR OLD.stands_for IS DISTINCT FROM NEW.stands_for))
EXECUTE FUNCTION workflow_started()
"""


def upgrade() -> None:
    for statement in (_TABLES, _GRANTS, _LINEAGE, _RECORD, _READ, _STARTED, _EDITED, _ENDED, _TRIGGERS):
        op.execute(statement)
