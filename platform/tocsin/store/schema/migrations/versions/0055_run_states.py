"""Constraints on the state of a run, and a column for why its attempt is suspended."""

from __future__ import annotations

from alembic import op
from sqlalchemy import text

revision = "0055"
down_revision = "0054"

# Every earlier release writes rows that satisfy these. NOT VALID, so that no day is read under the lock.
_CHECKS = {
    "runs_status": """CASE WHEN finished_at IS NULL THEN status IN ('scheduled', 'waiting', 'queued', 'running')
        ELSE status IN ('succeeded', 'failed', 'cancelled', 'skipped') END""",
    "runs_lease": "(lease_token IS NOT NULL) = (status = 'running')",
    "runs_suspension": "suspension IN ('callback', 'pause', 'deployment')",
}
# How 0.3.0 stores a suspension; see `store/earlier_releases.py`.
_OLD_SUSPENSION = """CASE WHEN {0}status = 'running' AND starts_with({0}lease_owner, 'callback:') THEN 'callback'
    WHEN {0}reason = 'handed_over' AND {0}finished_at IS NULL THEN CASE {0}error
        WHEN 'its workflow is paused' THEN 'pause'
        WHEN 'the worker was stopped; another one resumes the attempt' THEN 'deployment' END END"""
_TRIGGER = f"""
CREATE OR REPLACE FUNCTION suspension_from_previous_release() RETURNS trigger LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan AS $$
BEGIN
    UPDATE runs SET suspension = {_OLD_SUSPENSION.format("")}
    WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND scheduled_at = NEW.scheduled_at;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER previous_release AFTER UPDATE ON runs FOR EACH ROW
WHEN (NEW.suspension IS DISTINCT FROM {_OLD_SUSPENSION.format("NEW.")})
EXECUTE FUNCTION suspension_from_previous_release()
"""
_FILL = f"""
UPDATE {{day}} SET suspension = {_OLD_SUSPENSION.format("")}
WHERE (lower(status) IN ('scheduled', 'waiting') OR status = 'queued' OR status = 'running')
  AND suspension IS DISTINCT FROM {_OLD_SUSPENSION.format("")}
"""
_DAYS = text("SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'runs'::regclass")

# IS TRUE makes the planner hash the times instead of joining them, whatever sizes it estimates.
_OF_TIMES = "partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE"
_LIVE = f"""{_OF_TIMES} AND scheduled_at BETWEEN low AND high
              AND (status IN ('scheduled', 'queued', 'running')) IS TRUE AND (NOT not_begun OR started_at IS NULL)"""
_FUNCTIONS = (
    f"""
    CREATE OR REPLACE FUNCTION drop_runs(part int2, own_job uuid, times timestamptz[], not_begun boolean, why text)
    RETURNS void LANGUAGE plpgsql AS $$
    DECLARE low timestamptz; high timestamptz;
    BEGIN
        SELECT min(at), max(at) INTO low, high FROM unnest(times) AS at;
        PERFORM tell_workflow(part, own_job, scheduled_at, 'cancel', 'parent', jsonb_build_object('reason', why))
        FROM runs WHERE {_LIVE} AND own ->> 'onParentEnd' = 'cancel' ORDER BY scheduled_at;
        times := ARRAY(
            SELECT scheduled_at FROM runs
            WHERE {_LIVE} AND coalesce(own ->> 'onParentEnd', '') NOT IN ('abandon', 'cancel'));
        IF times = '{{}}' THEN
            RETURN;
        END IF;
        DELETE FROM triggers WHERE {_OF_TIMES};
        PERFORM FROM runs WHERE {_LIVE} ORDER BY scheduled_at FOR NO KEY UPDATE;
        UPDATE runs SET cancel_requested = true, status = 'cancelled', finished_at = clock_timestamp(),
            error = CASE WHEN not_begun THEN 'no worker of its pool started it in time' ELSE why END,
            reason = CASE WHEN not_begun THEN 'schedule_to_start' ELSE 'cancelled' END,
            lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, sent_secrets = NULL, suspension = NULL
        WHERE {_LIVE} AND (status <> 'running' OR suspension = 'callback');
        UPDATE runs SET cancel_requested = true WHERE {_LIVE};
        PERFORM pg_notify('tocsin_cancel', 'run_' || replace(own_job::text, '-', '')
            || lpad(to_hex((extract(epoch FROM scheduled_at) * 1000000)::int8), 14, '0'))
        FROM runs WHERE {_LIVE};
    END $$
    """,
    """
    CREATE OR REPLACE FUNCTION release_paused_runs(part int2, own_job uuid) RETURNS void LANGUAGE plpgsql AS $$
    DECLARE low timestamptz; high timestamptz;
    BEGIN
        SELECT min(scheduled_at), max(scheduled_at) INTO low, high FROM triggers
        WHERE partition_id = part AND job_id = own_job;
        UPDATE triggers t SET fire_at = clock_timestamp()
        WHERE t.partition_id = part AND t.job_id = own_job AND t.fire_at > clock_timestamp() AND (
            SELECT r.suspension FROM runs r WHERE r.partition_id = part AND r.job_id = own_job
            AND r.scheduled_at = t.scheduled_at AND r.scheduled_at BETWEEN low AND high) = 'pause';
        PERFORM pg_notify('tocsin', part::text);
    END $$
    """,
)


def upgrade() -> None:
    checks = (
        f"DROP CONSTRAINT IF EXISTS {name}, ADD CONSTRAINT {name} CHECK ({check}) NOT VALID"
        for name, check in _CHECKS.items()
    )
    op.execute("ALTER TABLE runs ADD COLUMN IF NOT EXISTS suspension text")
    op.execute(f"ALTER TABLE runs {', '.join(checks)}")
    op.execute(_TRIGGER)
    with op.get_context().autocommit_block():
        op.execute("SET tocsin.mover = 'on'")  # rows that a move has left behind are still fenced
        for (day,) in op.get_bind().execute(_DAYS).fetchall():
            op.execute(_FILL.format(day=day))
        op.execute("RESET tocsin.mover")
    for statement in _FUNCTIONS:
        op.execute(statement)
