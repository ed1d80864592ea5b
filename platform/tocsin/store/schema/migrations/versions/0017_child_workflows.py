"""Index of child workflows, for lists."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0017"
down_revision = "0016"

_ON = "(created_at, job_id, scheduled_at) WHERE task_kind = 'workflow' AND origin = 'workflow'"


def upgrade() -> None:
    indexes.create_daily("runs", "children", _ON)
