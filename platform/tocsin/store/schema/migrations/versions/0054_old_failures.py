"""Failures of upstream jobs that outlive the history."""

from __future__ import annotations

from alembic import op

revision = "0054"
down_revision = "0053"


def upgrade() -> None:
    op.execute(
        """CREATE TABLE old_failures (
            partition_id smallint NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL,
            run_at timestamptz NOT NULL, status text NOT NULL, PRIMARY KEY (partition_id, job_id, scheduled_at))"""
    )
    op.execute(
        "COMMENT ON TABLE old_failures IS"
        " 'Times of upstream jobs that failed or were cancelled and have no repair; they outlive the history'"
    )
