"""Tracebacks of failed attempts."""

from __future__ import annotations

from alembic import op

revision = "0035"
down_revision = "0034"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD COLUMN traceback JSON")
    op.execute("ALTER TABLE attempts ADD COLUMN traceback JSON")
