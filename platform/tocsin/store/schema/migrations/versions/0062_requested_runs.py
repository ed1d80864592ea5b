"""Patches of tasks, times that have run early, deferred results, and events for the output of programs."""

from __future__ import annotations

from alembic import op

revision = "0062"
down_revision = "0061"

_FUNCTION = """
CREATE FUNCTION record_output_event() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO job_events
    SELECT partition_id, job_id, NEW.scheduled_at, 'output', namespace, NEW.finished_at FROM jobs
    WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND extras #> '{notify,on}' ? 'output'
      AND deleted_at IS NULL AND current_setting('tocsin.mover', true) IS DISTINCT FROM 'on'
    ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$
"""
_TRIGGER = """
CREATE TRIGGER record_output AFTER UPDATE OF finished_at ON runs FOR EACH ROW
WHEN (NEW.task_kind IN ('command', 'docker', 'kubernetes') AND NEW.status = 'succeeded' AND NEW.own IS NULL)
EXECUTE FUNCTION record_output_event()
"""


def upgrade() -> None:
    # In the order in which transactions lock the tables.
    op.execute("ALTER TABLE jobs ADD COLUMN early_times timestamptz[]")
    op.execute("ALTER TABLE runs ADD COLUMN task_patches json, ADD COLUMN deferred_ms smallint")
    op.execute(_FUNCTION)
    op.execute(_TRIGGER)
