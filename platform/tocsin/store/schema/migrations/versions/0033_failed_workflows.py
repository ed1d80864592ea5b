"""An index of failed workflows, for the front page of the console."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0033"
down_revision = "0032"


def upgrade() -> None:
    indexes.create_daily(
        "runs", "failed_workflows", "(scheduled_at) WHERE status = 'failed' AND task_kind = 'workflow'"
    )
