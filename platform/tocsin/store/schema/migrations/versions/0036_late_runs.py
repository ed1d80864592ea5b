"""An index of runs that ended long after their scheduled time, for retention."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0036"
down_revision = "0035"


def upgrade() -> None:
    indexes.create_daily("runs", "late", "(finished_at) WHERE finished_at - scheduled_at > interval '1 hour'")
