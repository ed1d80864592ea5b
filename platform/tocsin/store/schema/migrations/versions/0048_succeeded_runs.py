"""An index of successful runs by their scheduled time, in place of one that no release since 0.2.0 reads."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0048"
down_revision = "0047"


def upgrade() -> None:
    op.execute("DROP INDEX IF EXISTS runs_failed_workflows")
    indexes.create_daily("runs", "succeeded", "(scheduled_at, job_id) WHERE lower(status) = 'succeeded'")
