"""Activities of a release, so that a workflow's worker knows those that other workers of the release execute."""

from __future__ import annotations

from alembic import op

revision = "0075"
down_revision = "0074"


def upgrade() -> None:
    op.execute("ALTER TABLE releases ADD IF NOT EXISTS activities text[] NOT NULL DEFAULT '{}'")
