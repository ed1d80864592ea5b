"""The starts of a run's further attempts, which count towards a rate."""

from __future__ import annotations

from alembic import op

revision = "0050"
down_revision = "0049"


def upgrade() -> None:
    op.execute("ALTER TABLE permits ADD COLUMN other_starts timestamptz[]")
