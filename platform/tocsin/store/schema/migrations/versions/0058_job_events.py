"""Events for notifications, which triggers write with the change that causes them."""

from __future__ import annotations

from alembic import op

revision = "0058"
down_revision = "0057"

_TABLE = """
CREATE TABLE job_events (
    partition_id smallint NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL, source text NOT NULL,
    namespace text NOT NULL, created_at timestamptz NOT NULL, batch timestamptz,
    PRIMARY KEY (partition_id, job_id, scheduled_at, source, created_at));
CREATE INDEX job_events_team ON job_events (namespace, batch);
COMMENT ON TABLE job_events IS 'Events of jobs with notify that are not yet in a notice; written by triggers';
ALTER TABLE notice_cursors ADD COLUMN batch timestamptz
"""
_OF_JOB = "extras ? 'notify' AND deleted_at IS NULL"
_FUNCTION = f"""
CREATE FUNCTION record_job_event() RETURNS trigger LANGUAGE plpgsql AS $$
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
    WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND {_OF_JOB} ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$
"""
# The triggers write with the rights of the caller.
_GRANTS = """
DO $$ DECLARE item record; BEGIN
    FOR item IN SELECT (aclexplode(relacl)).* FROM pg_class WHERE oid = 'dead_runs'::regclass LOOP
        EXECUTE 'GRANT ' || item.privilege_type || ' ON job_events TO '
            || CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END;
    END LOOP;
END $$
"""
# A replaced run with attempt 1 was missed by the workers; the others were skipped by the overlap policy.
_IS_SKIP = (
    "NEW.status = 'skipped' AND (NEW.reason = 'upstream' OR NEW.reason = 'replaced' AND NEW.attempt = 1)"
)
# In the order in which transactions lock the tables.
_TRIGGERS = {
    "pause": ("INSERT OR UPDATE OF paused, updated_at ON jobs", "NEW.paused AND NEW.extras ? 'notify'"),
    "skip": ("UPDATE OF finished_at ON runs", _IS_SKIP),
    "failure": ("INSERT OR UPDATE OF failed_at ON dead_runs", "true"),
    "gap": ("INSERT ON gaps", "NEW.reason IS NULL"),
    "breach": ("INSERT ON breaches", "true"),
}


def upgrade() -> None:
    for statement in (_TABLE, _GRANTS, _FUNCTION):
        op.execute(statement)
    for source, (change, condition) in _TRIGGERS.items():
        op.execute(
            f"CREATE TRIGGER record_event AFTER {change} FOR EACH ROW WHEN ({condition})"
            f" EXECUTE FUNCTION record_job_event('{source}')"
        )
    op.execute("DROP TRIGGER run_skipped ON runs; DROP FUNCTION record_skipped_run")
