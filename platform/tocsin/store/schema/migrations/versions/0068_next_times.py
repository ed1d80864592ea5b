"""Next times of the schedules whose runs a node has announced to the workers."""

from __future__ import annotations

from alembic import op

revision = "0068"
down_revision = "0067"


def upgrade() -> None:
    op.execute(
        """
        CREATE TABLE next_times (
            scheduled_at timestamptz NOT NULL,
            spec_id bigint NOT NULL,
            next_at timestamptz,
            CONSTRAINT next_times_pkey PRIMARY KEY (scheduled_at, spec_id)
        )
        """
    )
