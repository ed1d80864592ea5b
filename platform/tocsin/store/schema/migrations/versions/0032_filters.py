"""Indexes for filters that match few rows among millions: of jobs, runs and the audit log."""

from __future__ import annotations

from contextlib import suppress

from alembic import op
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from tocsin.store.schema import indexes

revision = "0032"
down_revision = "0031"

_TRIGRAM_SCHEMA = text("""
SELECT extnamespace::regnamespace::text FROM pg_extension
WHERE extname = 'pg_trgm' AND has_schema_privilege(extnamespace, 'USAGE')
""")


def upgrade() -> None:
    indexes.create("jobs_filters", "jobs (namespace, paused, task_kind, owner) WHERE deleted_at IS NULL")
    indexes.create("audit_events_target", "audit_events (namespace, left(target, 200), event_id)")
    # The server may lack or forbid the extension; searches then read all names.
    with op.get_context().autocommit_block(), suppress(DBAPIError):
        op.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm")
    if schema := op.get_bind().scalar(_TRIGRAM_SCHEMA):
        # A short pending list, because the insert that fills it has to merge it into the index.
        indexes.create(
            "jobs_search",
            f"jobs USING gin (name {schema}.gin_trgm_ops) WITH (gin_pending_list_limit = 128)"
            " WHERE deleted_at IS NULL",
        )
    indexes.create_daily("runs", "pending", "(scheduled_at) WHERE lower(status) IN ('scheduled', 'waiting')")
