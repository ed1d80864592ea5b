"""Indexes that find ended jobs and unused specs, and the first shard that each other shard belongs to."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0039"
down_revision = "0038"

INDEXES = {
    "jobs_deleted": "jobs (deleted_at) WHERE deleted_at IS NOT NULL",
    "jobs_once": "jobs (updated_at) WHERE definition -> 'schedule' ? 'at' AND deleted_at IS NULL",
    "jobs_spec": "jobs (spec_id) WHERE spec_id IS NOT NULL",
    "gaps_spec": "gaps (spec_id) WHERE spec_id IS NOT NULL",
}


def upgrade() -> None:
    op.execute("ALTER TABLE shard_identity ADD COLUMN IF NOT EXISTS first_shard uuid")
    for name, columns in INDEXES.items():
        indexes.create(name, columns)
