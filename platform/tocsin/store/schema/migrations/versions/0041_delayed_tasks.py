"""Delayed Celery tasks, and the revocations that may arrive before them."""

from __future__ import annotations

from alembic import op

revision = "0041"
down_revision = "0040"

STATEMENTS = (
    """
    CREATE TABLE delayed_tasks (
        partition_id smallint NOT NULL, task_id text NOT NULL, sequence bigint NOT NULL,
        namespace text NOT NULL, task text NOT NULL, queue text NOT NULL, status text NOT NULL,
        args text NOT NULL, kwargs text NOT NULL, retries integer NOT NULL, stamps jsonb,
        due_at timestamptz NOT NULL, received_at timestamptz NOT NULL DEFAULT clock_timestamp(),
        expires_at timestamptz, release_at timestamptz, ended_at timestamptz, error text, message bytea,
        PRIMARY KEY (partition_id, task_id, sequence)
    )
    """,
    "CREATE INDEX delayed_tasks_release ON delayed_tasks (release_at) WHERE release_at IS NOT NULL",
    "CREATE INDEX delayed_tasks_due ON delayed_tasks (namespace, status, due_at, sequence)",
    "CREATE INDEX delayed_tasks_name ON delayed_tasks (namespace, status, task, due_at, sequence, partition_id)",
    "CREATE INDEX delayed_tasks_stamps ON delayed_tasks USING gin (stamps) WHERE stamps IS NOT NULL",
    "CREATE INDEX delayed_tasks_ended ON delayed_tasks (ended_at) WHERE ended_at IS NOT NULL",
    "COMMENT ON TABLE delayed_tasks IS 'Celery tasks with eta or countdown, one row for each wait'",
    """
    CREATE TABLE delayed_revocations (
        partition_id smallint NOT NULL, task_id text NOT NULL, revoked_at timestamptz NOT NULL,
        PRIMARY KEY (partition_id, task_id)
    )
    """,
    "COMMENT ON TABLE delayed_revocations IS 'Revoked task IDs, for tasks that arrive after their revocation'",
)


def upgrade() -> None:
    for statement in STATEMENTS:
        op.execute(statement)
