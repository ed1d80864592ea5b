"""Delayed Celery tasks: `parking` stores them, `releasing` takes the due ones, `listing` and `changes` serve the API.

A row has a `release_at` while a message must still be sent for it, also after a cancellation: a worker records
REVOKED and fails the task's chord only when it receives an expired message.
"""

from __future__ import annotations

from tocsin.ids import partition_of_name


def partition_of_task(task_id: str) -> int:
    """Return the partition of a task ID. It does not depend on the team, which a revocation does not name."""
    return partition_of_name("", task_id)
