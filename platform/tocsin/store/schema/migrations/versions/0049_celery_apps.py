"""The Celery apps that workers and beats have, and the beats that have written an app's schedule."""

from __future__ import annotations

from alembic import op

revision = "0049"
down_revision = "0048"


def upgrade() -> None:
    op.execute(
        """CREATE TABLE celery_apps (
            namespace text NOT NULL, app text NOT NULL, pool text NOT NULL, tasks text[] NOT NULL,
            seen_at timestamptz NOT NULL, PRIMARY KEY (namespace, app, pool))"""
    )
    op.execute("COMMENT ON TABLE celery_apps IS 'Celery apps that workers and beats have (first shard only)'")
    op.execute(
        """CREATE TABLE celery_beats (
            beat_id uuid PRIMARY KEY, namespace text NOT NULL, app text NOT NULL, started_at timestamptz NOT NULL,
            expires_at timestamptz NOT NULL, written jsonb NOT NULL)"""
    )
    op.execute(
        "COMMENT ON TABLE celery_beats IS 'Beats that have written the schedule of an app (first shard only)'"
    )
