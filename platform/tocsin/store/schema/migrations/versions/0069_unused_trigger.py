"""Removal of a trigger and two indexes that only processes up to 0.4.0 need."""

from __future__ import annotations

from alembic import op

revision = "0069"
down_revision = "0068"


def upgrade() -> None:
    # One transaction each, so that no table stays locked while the next one is awaited.
    with op.get_context().autocommit_block():
        op.execute("DROP TRIGGER IF EXISTS previous_release ON runs")
        op.execute("DROP FUNCTION IF EXISTS suspension_from_previous_release()")
        for name in ("runs_children", "workflow_jobs_newest"):
            op.execute(f"DROP INDEX IF EXISTS {name}")
