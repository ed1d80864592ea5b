"""Number of a backfill's runs that were cancelled."""

from __future__ import annotations

from alembic import op

revision = "0072"
down_revision = "0071"


def upgrade() -> None:
    op.execute("ALTER TABLE backfills ADD cancelled integer NOT NULL DEFAULT 0")
