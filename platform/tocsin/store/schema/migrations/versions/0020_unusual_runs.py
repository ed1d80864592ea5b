"""An index of the runs that did not succeed, by their scheduled time."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0020"
down_revision = "0019"


def upgrade() -> None:
    indexes.create_daily(
        "runs", "unusual", "(scheduled_at, job_id) WHERE status IN ('failed', 'cancelled', 'skipped')"
    )
