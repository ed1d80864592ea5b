"""Indexes for filters that match few rows among millions: of jobs, runs and the audit log."""

from __future__ import annotations

from contextlib import suppress

from alembic import op
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from tocsin.store.schema import day_indexes

revision = "0032"
down_revision = "0031"

_TRIGRAM_SCHEMA = text("""
SELECT extnamespace::regnamespace::text FROM pg_extension
WHERE extname = 'pg_trgm' AND has_schema_privilege(extnamespace, 'USAGE')
""")


def upgrade() -> None:
    with op.get_context().autocommit_block():
        op.execute("SET lock_timeout = 0")  # these statements block no others
        _create("jobs_filters", "jobs (namespace, paused, task_kind, owner) WHERE deleted_at IS NULL")
        _create("audit_events_target", "audit_events (namespace, left(target, 200), event_id)")
        with suppress(DBAPIError):  # the server lacks or forbids the extension; searches then read all names
            op.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm")
        if schema := op.get_bind().scalar(_TRIGRAM_SCHEMA):
            # A short pending list, because the insert that fills it has to merge it into the index.
            _create(
                "jobs_search",
                f"jobs USING gin (name {schema}.gin_trgm_ops) WITH (gin_pending_list_limit = 128)"
                " WHERE deleted_at IS NULL",
            )
        op.execute("RESET lock_timeout")
    day_indexes.create("runs", "pending", "(scheduled_at) WHERE lower(status) IN ('scheduled', 'waiting')")


def _create(name: str, on: str) -> None:
    op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # left by an interrupted attempt
    op.execute(f"CREATE INDEX CONCURRENTLY {name} ON {on}")
