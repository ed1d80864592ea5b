"""An index of gaps by time, for the calendar of a team."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0021"
down_revision = "0020"


def upgrade() -> None:
    indexes.create("gaps_last", "gaps (last_at)")
