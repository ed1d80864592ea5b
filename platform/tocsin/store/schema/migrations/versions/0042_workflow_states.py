"""Where the code of a workflow waits, and an index of workflows by their state."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0042"
down_revision = "0041"

_FUNCTION = """
CREATE OR REPLACE FUNCTION workflow_state(kind text, status text, reason text, attempt int4, own jsonb) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN kind <> 'workflow' AND own IS NULL OR status IN ('succeeded', 'skipped') THEN NULL
                WHEN status IN ('failed', 'cancelled') THEN CASE WHEN kind = 'workflow' THEN status END
                WHEN reason = 'handed_over' OR kind <> 'workflow' AND attempt >= 3 THEN 'troubled'
                WHEN kind = 'workflow' THEN 'live' END
$$
"""
_STATE = "workflow_state(task_kind, status, reason, attempt, own)"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD COLUMN IF NOT EXISTS wait_state JSON")
    op.execute(_FUNCTION)
    indexes.create_daily(
        "runs", "workflows", f"({_STATE}, created_at, job_id, scheduled_at) WHERE {_STATE} IS NOT NULL"
    )
