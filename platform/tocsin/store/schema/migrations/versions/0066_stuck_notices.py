"""Mark of a workflow whose channels were notified that it is stuck."""

from __future__ import annotations

from alembic import op

revision = "0066"
down_revision = "0065"


def upgrade() -> None:
    op.execute("ALTER TABLE workflows ADD is_stuck_notified boolean")
