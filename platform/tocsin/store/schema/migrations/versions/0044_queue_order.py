"""Runs wait for a concurrency limit in the order of their requests."""

from __future__ import annotations

from alembic import op

revision = "0044"
down_revision = "0043"


def upgrade() -> None:
    op.execute(
        "ALTER TABLE gate_queue ADD COLUMN IF NOT EXISTS requested_at TIMESTAMP WITH TIME ZONE,"
        " ADD COLUMN IF NOT EXISTS due_at TIMESTAMP WITH TIME ZONE"
    )
    with op.get_context().autocommit_block():
        op.execute("SET lock_timeout = 0")
        op.execute("DROP INDEX CONCURRENTLY IF EXISTS gate_queue_requested")  # left by an interrupted attempt
        op.execute(
            "CREATE INDEX CONCURRENTLY gate_queue_requested"
            " ON gate_queue (gate, coalesce(requested_at, scheduled_at), scheduled_at, job_id)"
        )
        op.execute("RESET lock_timeout")
