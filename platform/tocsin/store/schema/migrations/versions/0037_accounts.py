"""Accounts of runs, past maintenance, and the last outcomes of upstream jobs."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0037"
down_revision = "0036"

# Repeatable, because they are committed before the index is built.
STATEMENTS = (
    "ALTER TABLE runs ADD COLUMN IF NOT EXISTS account jsonb",
    "ALTER TABLE gaps ADD COLUMN IF NOT EXISTS spec_id bigint",
    "ALTER TABLE upstream_waits ADD COLUMN IF NOT EXISTS look_at timestamptz",
    """
    CREATE TABLE IF NOT EXISTS maintenance_windows (
        began_at timestamptz PRIMARY KEY, ended_at timestamptz NOT NULL, reason text
    )
    """,
    "COMMENT ON TABLE maintenance_windows IS 'Past times in which this shard fired nothing'",
    """
    CREATE TABLE IF NOT EXISTS last_outcomes (
        partition_id smallint NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL,
        run_at timestamptz NOT NULL, status text NOT NULL, origin text NOT NULL, output bytea, output_size bigint,
        PRIMARY KEY (partition_id, job_id)
    )
    """,
    "COMMENT ON TABLE last_outcomes IS 'Copy of an old run of each upstream job, which outlives the history'",
)


def upgrade() -> None:
    for statement in STATEMENTS:
        op.execute(statement)
    indexes.create("jobs_deleted_name", "jobs (partition_id, namespace, name) WHERE deleted_at IS NOT NULL")
