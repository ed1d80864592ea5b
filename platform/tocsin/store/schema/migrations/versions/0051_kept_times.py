"""Scheduled times that repeated runs keep."""

from __future__ import annotations

from alembic import op

revision = "0051"
down_revision = "0050"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD COLUMN kept_time timestamptz")
