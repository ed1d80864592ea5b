"""Teams that workers, releases and Celery apps serve, and what releases and apps accept."""

from __future__ import annotations

from alembic import op

revision = "0064"
down_revision = "0063"


def upgrade() -> None:
    op.execute("ALTER TABLE workers ADD teams text[]")
    op.execute("ALTER TABLE releases ADD teams text[], ADD parameters jsonb")
    op.execute("ALTER TABLE celery_apps ADD teams text[], ADD broker text, ADD destinations text[]")
