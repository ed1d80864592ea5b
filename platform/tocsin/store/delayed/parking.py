"""Store parked tasks and revocations. Repeating a call changes nothing, so messages may be delivered again."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import NamedTuple

from tocsin.store.delayed import partition_of_task, sql
from tocsin.store.shards.connections import Connection, transaction

STAMP_BATCH = 10_000  # tasks cancelled in one transaction


class ParkedTask(NamedTuple):
    """Row of a new task, in the order of `sql.INSERT`."""

    partition: int
    task_id: str
    sequence: int
    namespace: str
    task: str
    queue: str
    args: str
    kwargs: str
    retries: int
    stamps: str | None  # JSON
    due_at: datetime
    expires_at: datetime | None
    message: bytes


def insert(conn: Connection, tasks: Sequence[ParkedTask]) -> int:
    """Insert the tasks that are new, and return their number. Those with a revoked ID are cancelled."""
    with transaction(conn):
        conn.execute(sql.LOCK_FOR_TASKS)
        return conn.execute(sql.INSERT, [list(column) for column in zip(*tasks, strict=True)]).rowcount


def revoke(conn: Connection, task_ids: Collection[str]) -> None:
    """Cancel the tasks with these IDs, and leave a tombstone for those that arrive later."""
    unique_ids = sorted(set(task_ids))
    with transaction(conn):
        conn.execute(sql.LOCK_FOR_REVOCATIONS)
        conn.execute(sql.REVOKE, ([partition_of_task(task_id) for task_id in unique_ids], unique_ids))


def revoke_stamped(conn: Connection, stamps: Collection[str]) -> None:
    """Cancel the stored tasks that have one of these stamps."""
    count = STAMP_BATCH
    while count:
        with transaction(conn):
            conn.execute("SET LOCAL enable_bitmapscan = on")  # the only way to read a GIN index
            count = conn.execute(sql.REVOKE_STAMPED, (list(stamps), STAMP_BATCH)).rowcount
