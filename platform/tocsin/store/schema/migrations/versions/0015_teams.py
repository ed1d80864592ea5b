"""Index for the jobs of a team, so that lists and counts do not read the jobs of other teams."""

from __future__ import annotations

from tocsin.store.schema import indexes

revision = "0015"
down_revision = "0014"


def upgrade() -> None:
    indexes.create("jobs_team", "jobs (namespace, job_id) WHERE deleted_at IS NULL")
