"""Held runs: runs of the schedule or of a backfill that had not begun when their job was paused.

A held run has the reason `job_paused`, no permit, and no place under an overlap policy. Its trigger is never due, and
lets the indexes of `triggers` find it.
"""

from datetime import UTC, datetime

HELD_UNTIL = datetime(9000, 1, 1, tzinfo=UTC)
HELD_UNTIL_SQL = f"timestamptz '{HELD_UNTIL.isoformat()}'"


def hold_of(run: str) -> str:
    """Return a query for the unread `pause` or `cancel` of the workflow that has created a run.

    Index: workflow_inbox_pkey.
    """
    workflow = f"coalesce({run}.own -> 'of', {run}.own -> 'parent')"
    return f"""SELECT max(i.kind) FROM workflow_inbox i
        WHERE i.partition_id = {run}.partition_id AND i.kind IN ('cancel', 'pause') AND i.answer IS NULL
        AND i.job_id = ({workflow} ->> 'job')::uuid AND i.scheduled_at = ({workflow} ->> 'at')::timestamptz"""
