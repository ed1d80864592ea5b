"""What Celery workers have reported about the message of a run."""

from __future__ import annotations

from alembic import op

revision = "0070"
down_revision = "0069"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD delivery jsonb")
