"""Indexes that find ended jobs and unused specs, and the first shard that each other shard belongs to."""

from __future__ import annotations

from alembic import op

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
    with op.get_context().autocommit_block():
        op.execute("SET lock_timeout = 0")  # these statements block no others
        for name, columns in INDEXES.items():
            op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # left by an interrupted attempt
            op.execute(f"CREATE INDEX CONCURRENTLY {name} ON {columns}")
        op.execute("RESET lock_timeout")
