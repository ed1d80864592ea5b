"""Removal of a table that only processes of 0.5.0 need."""

from __future__ import annotations

from alembic import op

revision = "0073"
down_revision = "0072"


def upgrade() -> None:
    op.execute("DROP TABLE next_times")
