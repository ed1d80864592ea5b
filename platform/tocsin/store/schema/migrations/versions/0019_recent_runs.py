"""An index of runs by their scheduled time, for lists of all jobs."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0019"
down_revision = "0018"


def upgrade() -> None:
    indexes.create_daily(
        "runs", "recent", "USING brin (scheduled_at) WITH (pages_per_range = 32, autosummarize = true)"
    )
