"""State of a Celery task that a workflow has sent, and the broker of a beat."""

from __future__ import annotations

from alembic import op

revision = "0063"
down_revision = "0062"


def upgrade() -> None:
    op.execute("ALTER TABLE runs ADD begun_attempt integer, ADD sent_attempt integer, ADD sent_token uuid")
    op.execute("ALTER TABLE celery_beats ADD broker text")
