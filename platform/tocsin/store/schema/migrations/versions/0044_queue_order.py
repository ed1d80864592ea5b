"""Runs wait for a concurrency limit in the order of their requests."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0044"
down_revision = "0043"


def upgrade() -> None:
    op.execute(
        "ALTER TABLE gate_queue ADD COLUMN IF NOT EXISTS requested_at TIMESTAMP WITH TIME ZONE,"
        " ADD COLUMN IF NOT EXISTS due_at TIMESTAMP WITH TIME ZONE"
    )
    indexes.create(
        "gate_queue_requested",
        "gate_queue (gate, coalesce(requested_at, scheduled_at), scheduled_at, job_id)",
    )
