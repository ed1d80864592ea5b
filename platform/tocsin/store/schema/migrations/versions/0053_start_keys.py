"""Keys of the requests that start workflows."""

from __future__ import annotations

from alembic import op

revision = "0053"
down_revision = "0052"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD COLUMN start_key text")
