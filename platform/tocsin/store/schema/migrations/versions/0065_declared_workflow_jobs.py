"""Index of the jobs whose task is a workflow."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0065"
down_revision = "0064"


def upgrade() -> None:
    indexes.create("workflow_jobs_declared", "workflow_jobs (job_id) WHERE sort = 'job'")
