"""Notifications: one row for each cause and channel, the jobs that it affects, and how far events were read."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0030"
down_revision = "0029"

STATEMENTS = (
    """
    CREATE TABLE notices (
        partition_id SMALLINT NOT NULL,
        namespace TEXT NOT NULL,
        channel TEXT NOT NULL,
        cause TEXT NOT NULL,
        key TEXT NOT NULL,
        count BIGINT NOT NULL,
        closing BOOLEAN NOT NULL,
        opened BOOLEAN DEFAULT false NOT NULL,
        held BOOLEAN DEFAULT false NOT NULL,
        opened_at TIMESTAMP WITH TIME ZONE NOT NULL,
        changed_at TIMESTAMP WITH TIME ZONE NOT NULL,
        ended_at TIMESTAMP WITH TIME ZONE,
        closed_at TIMESTAMP WITH TIME ZONE,
        sent_at TIMESTAMP WITH TIME ZONE,
        failed_at TIMESTAMP WITH TIME ZONE,
        next_at TIMESTAMP WITH TIME ZONE,
        run_at TIMESTAMP WITH TIME ZONE,
        read_at TIMESTAMP WITH TIME ZONE,
        read_ended BOOLEAN,
        PRIMARY KEY (partition_id, namespace, channel, cause)
    )
    """,
    "CREATE INDEX notices_due ON notices (next_at)",
    """
    CREATE TABLE notice_jobs (
        partition_id SMALLINT NOT NULL,
        namespace TEXT NOT NULL,
        channel TEXT NOT NULL,
        cause TEXT NOT NULL,
        job_id UUID NOT NULL,
        name TEXT NOT NULL,
        since TIMESTAMP WITH TIME ZONE NOT NULL,
        scheduled_at TIMESTAMP WITH TIME ZONE NOT NULL,
        look_at TIMESTAMP WITH TIME ZONE,
        PRIMARY KEY (partition_id, namespace, channel, cause, job_id)
    )
    """,
    "CREATE INDEX notice_jobs_due ON notice_jobs (look_at)",
    """
    CREATE TABLE notice_cursors (
        partition_id SMALLINT NOT NULL,
        namespace TEXT NOT NULL,
        shard UUID NOT NULL,
        read_to TIMESTAMP WITH TIME ZONE NOT NULL,
        PRIMARY KEY (partition_id, namespace, shard)
    )
    """,
)
INDEXES = {
    "jobs_notify": "jobs (namespace, updated_at) WHERE extras ? 'notify' AND deleted_at IS NULL",
    "gaps_created": "gaps (created_at)",
}


def upgrade() -> None:
    for statement in STATEMENTS:
        op.execute(statement)
    for name, columns in INDEXES.items():
        indexes.create(name, columns)
