"""What notices report and why they ended, the runs that deliver them, and an index of skipped runs."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0038"
down_revision = "0037"

# Repeatable, because they are committed before the index is built.
COLUMNS = {
    "runs": ("is_notification boolean",),
    "notices": ("attempted boolean NOT NULL DEFAULT false", "deferred text[]"),
    "notice_jobs": (
        "kind text", "error text", "stands_for timestamptz", "events bigint", "late_starts bigint",
        "late_successes bigint", "close_reason text",
    ),
}  # fmt: skip


def upgrade() -> None:
    for table, columns in COLUMNS.items():
        op.execute(
            f"ALTER TABLE {table} " + ", ".join(f"ADD COLUMN IF NOT EXISTS {name}" for name in columns)
        )
    indexes.create_daily(
        "runs", "upstream", "(finished_at) WHERE status = 'skipped' AND reason IN ('upstream', 'replaced')"
    )
