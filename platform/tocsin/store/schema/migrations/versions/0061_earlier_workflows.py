"""Rows of the workflows from before the triggers of `workflows`, written without their locks."""

from __future__ import annotations

from alembic import op
from sqlalchemy import text

revision = "0061"
down_revision = "0060"

_DAYS = text("SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'runs'::regclass ORDER BY 1")
_PAGES = text("SELECT pg_relation_size(CAST(:day AS regclass)) / current_setting('block_size')::int")
_BATCH_PAGES = 1000
_RECORD = """record_workflow(r.partition_id, r.job_id, r.scheduled_at, r.created_at, r.own, r.rerun_of, r.stands_for,
    r.finished_at IS NULL)"""
# An interrupted upgrade skips the rows that it has written. An update may move a live run to a page that was read.
_FILL = f"""
SELECT count({_RECORD}) FROM (
    SELECT * FROM {{day}} r WHERE ({{rows}}) AND task_kind = 'workflow' AND (own IS NULL OR origin = 'workflow')
      AND NOT EXISTS (SELECT FROM workflows w WHERE w.partition_id = r.partition_id AND w.job_id = r.job_id
                      AND w.scheduled_at = r.scheduled_at OFFSET 0)
    ORDER BY scheduled_at) r
"""
# The ID of a started workflow selects a redriven run, even if a later one exists.
_REDRIVEN = f"""
SELECT count({_RECORD}) FROM live_runs r WHERE task_kind = 'workflow' AND own IS NULL AND past_attempts IS NOT NULL
"""


def upgrade() -> None:
    with op.get_context().autocommit_block():
        connection = op.get_bind()
        for day in connection.scalars(_DAYS).all():
            if not (pages := connection.scalar(_PAGES, {"day": day})):
                continue
            for page in range(0, pages, _BATCH_PAGES):
                rows = f"ctid >= '({page},0)' AND ctid < '({page + _BATCH_PAGES},0)'"
                op.execute(_FILL.format(day=day, rows=rows))
            op.execute(_FILL.format(day=day, rows="true"))
        op.execute(_REDRIVEN)
        op.execute("ANALYZE workflows")
