"""Messages of runs that wait for admission, and the targets that occupy a worker's slots."""

from __future__ import annotations

from alembic import op

revision = "0071"
down_revision = "0070"


def upgrade() -> None:
    op.execute("""
        CREATE TABLE overflow (
            job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL, attempt integer NOT NULL, queue text NOT NULL,
            task_kind text NOT NULL, target text NOT NULL, added_at timestamptz NOT NULL, taken_until timestamptz,
            PRIMARY KEY (job_id, scheduled_at)
        )
    """)
    op.execute("CREATE INDEX overflow_lines ON overflow (queue, task_kind, target, added_at, scheduled_at)")
    op.execute("ALTER TABLE workers ADD slot_holders jsonb")
