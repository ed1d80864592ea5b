"""A view of the live runs that does not read old days, and functions that plan only the days of their arguments."""

from __future__ import annotations

from alembic import op

revision = "0056"
down_revision = "0055"

_KEY = ("partition_id", "job_id", "scheduled_at")
_CONSTANT = (*_KEY, "created_at", "own")
_CHANGING = (
    "status", "origin", "attempt", "job_version", "tier", "task_kind", "limited", "fired_at", "started_at",
    "attempt_started_at", "finished_at", "lease_token", "lease_expires_at", "reason", "error", "suspension",
    "past_attempts", "poll_url", "rerun_of", "stands_for", "account", "labels", "release", "is_pinned",
)  # fmt: skip
_COLUMNS = ", ".join((*_CONSTANT, *_CHANGING))
_SAME_RUN = " AND ".join(f"{name} = OLD.{name}" for name in _KEY)
_STATE = "workflow_state(task_kind, status, reason, attempt, own)"
_INDEXES = {
    "queued": "(partition_id, fired_at) WHERE status = 'queued'",
    "leased": "(partition_id, lease_expires_at) WHERE status = 'running'",
    "limited": "(partition_id, job_id) WHERE limited",
    "times": "(scheduled_at, job_id)",
    "workflows": f"({_STATE}, created_at, job_id, scheduled_at) WHERE {_STATE} IS NOT NULL",
}
_TRIGGERS = {
    "INSERT": "NEW.finished_at IS NULL AND NEW.scheduled_at < copy_horizon()",
    "UPDATE": "NEW.scheduled_at < copy_horizon() AND (OLD.finished_at IS NULL OR NEW.finished_at IS NULL)",
    "DELETE": "OLD.finished_at IS NULL AND OLD.scheduled_at < copy_horizon()",
}
# An update inserts no copy: another trigger of the same statement may already have ended the run.
_COPY = f"""
CREATE FUNCTION copy_live_run() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' OR NEW.finished_at IS NOT NULL THEN
        DELETE FROM old_live_runs WHERE {_SAME_RUN};
    ELSIF TG_OP = 'INSERT' OR OLD.finished_at IS NOT NULL THEN
        INSERT INTO old_live_runs ({_COLUMNS})
        SELECT {_COLUMNS} FROM (SELECT NEW.*) run ON CONFLICT DO NOTHING;
    ELSE
        UPDATE old_live_runs SET {", ".join(f"{name} = NEW.{name}" for name in _CHANGING)}
        WHERE {_SAME_RUN};
    END IF;
    RETURN NULL;
END $$
"""
# The conditions are outside the union, so that a join can look up its rows in both parts by an index.
_VIEW = f"""
CREATE VIEW live_runs AS SELECT {_COLUMNS} FROM (
    SELECT {_COLUMNS}, false AS is_copy FROM runs UNION ALL SELECT {_COLUMNS}, true FROM old_live_runs
) r WHERE CASE WHEN is_copy THEN scheduled_at < live_horizon()
               ELSE scheduled_at >= live_horizon() AND finished_at IS NULL END
"""
# The triggers write with the rights of the caller, and the autoscaler's role has a grant for `runs` only.
_GRANTS = """
DO $$ DECLARE item record; BEGIN
    FOR item IN SELECT (aclexplode(relacl)).* FROM pg_class WHERE oid = 'runs'::regclass LOOP
        EXECUTE 'GRANT ' || item.privilege_type || ' ON old_live_runs, live_runs TO '
            || CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END;
    END LOOP;
END $$
"""
# Their callers may have generic plans, which would lock every day.
_READERS_OF_RUNS = ("drop_own_runs", "drop_runs", "own_run_ended", "release_paused_runs", "tell_workflow")


def upgrade() -> None:
    for function in ("copy_horizon", "live_horizon"):
        op.execute(
            f"CREATE FUNCTION {function}() RETURNS timestamptz LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE"
            " AS $$ BEGIN RETURN '-infinity'; END $$"
        )
    op.execute(f"CREATE TABLE old_live_runs AS SELECT {_COLUMNS} FROM ONLY runs WITH NO DATA")
    op.execute(f"ALTER TABLE old_live_runs ADD PRIMARY KEY ({', '.join(_KEY)})")
    for suffix, definition in _INDEXES.items():
        op.execute(f"CREATE INDEX old_live_runs_{suffix} ON old_live_runs {definition}")
    op.execute(_COPY)
    op.execute(_VIEW)
    op.execute(_GRANTS)
    for function in _READERS_OF_RUNS:
        op.execute(f"ALTER FUNCTION {function} SET plan_cache_mode = force_custom_plan")
    for event, condition in _TRIGGERS.items():
        op.execute(
            f"CREATE TRIGGER copy_{event.lower()} AFTER {event} ON runs FOR EACH ROW WHEN ({condition})"
            " EXECUTE FUNCTION copy_live_run()"
        )
