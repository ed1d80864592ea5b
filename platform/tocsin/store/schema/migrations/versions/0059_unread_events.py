"""Events from before the triggers of `job_events`, copied without their locks."""

from __future__ import annotations

from alembic import op

revision = "0059"
down_revision = "0058"

# Table, condition, source, time in the key, and time of writing.
_RECORDS = (
    (
        "jobs",
        "r.paused AND r.extras ? 'notify' AND r.deleted_at IS NULL",
        "'pause'",
        "updated_at",
        "updated_at",
    ),
    ("skipped_runs", "true", "'skip'", "scheduled_at", "skipped_at"),
    ("dead_runs", "true", "'failure'", "scheduled_at", "failed_at"),
    ("gaps", "r.reason IS NULL", "'gap'", "first_at", "created_at"),
    ("breaches", "true", "r.level", "scheduled_at", "created_at"),
)
# The last hour of each kind of record, which nodes may not have read; they drop the events that they have read.
_FILL = """
INSERT INTO job_events SELECT partition_id, job_id, r.{key}, {source}, j.namespace, r.{written}
FROM {table} r JOIN (SELECT * FROM jobs WHERE extras ? 'notify' AND deleted_at IS NULL) j USING (partition_id, job_id)
WHERE {condition} AND r.{written} >= j.updated_at
  AND r.{written} > (SELECT max(r.{written}) - interval '1 hour' FROM {table} r WHERE {condition})
ON CONFLICT DO NOTHING
"""


def upgrade() -> None:
    for table, condition, source, key, written in _RECORDS:
        op.execute(_FILL.format(table=table, condition=condition, source=source, key=key, written=written))
    op.execute("DROP TABLE skipped_runs")
