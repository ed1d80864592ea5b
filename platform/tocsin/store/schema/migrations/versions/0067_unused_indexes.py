"""Removal of three indexes that only nodes up to 0.3.0 read."""

from __future__ import annotations

from alembic import op

revision = "0067"
down_revision = "0066"


def upgrade() -> None:
    # One transaction each, so that no table stays locked while the next one is awaited.
    with op.get_context().autocommit_block():
        for name in ("runs_upstream", "gaps_created", "gate_queue_order"):
            op.execute(f"DROP INDEX IF EXISTS {name}")
