"""Releases of workflow code, and the release of workers and runs."""

from __future__ import annotations

from alembic import op

revision = "0052"
down_revision = "0051"


def upgrade() -> None:
    op.execute(
        """CREATE TABLE releases (
            name text PRIMARY KEY, pools text[] NOT NULL, functions text[] NOT NULL, sources text[] NOT NULL,
            created_at timestamptz NOT NULL DEFAULT clock_timestamp(), activated_at timestamptz,
            seen_at timestamptz NOT NULL DEFAULT clock_timestamp())"""
    )
    op.execute(
        "COMMENT ON TABLE releases IS 'Releases of workflow code that workers have registered (first shard only)'"
    )
    op.execute("ALTER TABLE workers ADD COLUMN release text")
    op.execute("ALTER TABLE runs ADD COLUMN release text, ADD COLUMN is_pinned boolean")
