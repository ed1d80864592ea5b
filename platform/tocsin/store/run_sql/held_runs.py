"""Held runs: runs of the schedule or of a backfill that had not begun when their job was paused.

A held run has the reason `job_paused`, no permit, and no place under an overlap policy. Its trigger is never due, and
lets the indexes of `triggers` find it.
"""

from datetime import UTC, datetime

HELD_UNTIL = datetime(9000, 1, 1, tzinfo=UTC)
HELD_UNTIL_SQL = f"timestamptz '{HELD_UNTIL.isoformat()}'"
