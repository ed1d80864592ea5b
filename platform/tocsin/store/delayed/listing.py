"""Read the delayed tasks of a team from all shards."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from tocsin.model.delayed_task import DelayedGroup, DelayedStatus
from tocsin.store.delayed import partition_of_task, sql
from tocsin.store.shards import Shard, ShardMap, spares, transactions
from tocsin.store.shards.connections import named_rows

_COLUMNS = (
    "task_id, sequence, task, queue, status, retries, args AS args_repr, kwargs AS kwargs_repr,"
    " coalesce(stamps, '[]') AS stamps, due_at, expires_at, received_at, ended_at, error"
)
# Each names the index that serves it; without any of them, delayed_tasks_due does.
_CONDITIONS = {
    "task_ids": "(partition_id, task_id) IN (SELECT * FROM unnest(%(partitions)s::int2[], %(task_ids)s::text[]))",
    "task": "task = %(task)s",  # delayed_tasks_name
    "queue": "queue = %(queue)s",
    "stamps": "stamps ?& %(stamps)s::text[]",  # delayed_tasks_stamps
    "status": "status = %(status)s",
    "start": "due_at >= %(start)s",
    "end": "due_at < %(end)s",
}


@dataclass(frozen=True, kw_only=True)
class DelayedFilter:
    """Conditions that all have to hold. `start` and `end` limit the due time; `end` is excluded."""

    namespace: str
    task_ids: Sequence[str] = ()
    task: str | None = None
    queue: str | None = None
    stamps: Sequence[str] = ()
    status: DelayedStatus | None = None
    start: datetime | None = None
    end: datetime | None = None

    @property
    def where(self) -> str:
        """Return the condition in SQL."""
        conditions = [condition for name, condition in _CONDITIONS.items() if getattr(self, name)]
        return " AND ".join(["namespace = %(namespace)s", sql.IN_SHARD, *conditions])

    @property
    def arguments(self) -> dict[str, Any]:
        """Return the arguments of `where`."""
        partitions = [partition_of_task(task_id) for task_id in self.task_ids]
        lists = {"partitions": partitions, "task_ids": list(self.task_ids), "stamps": list(self.stamps)}
        return vars(self) | lists

    def shards_in(self, shards: ShardMap) -> Sequence[Shard]:
        """Return the shards that can have matching tasks, so that an outage of another one does not matter."""
        if not self.task_ids:
            return spares.without_empty(shards)
        by_shard = shards.group(self.arguments["partitions"])
        for shard in by_shard:
            transactions.refresh(shards, shard)
        return list(shards.group(self.arguments["partitions"]))


def page(
    shards: ShardMap, conditions: DelayedFilter, after: tuple[datetime, int] | None, limit: int
) -> list[Any]:
    """Return tasks by due time and sequence: the latest first if they have ended, otherwise the earliest."""
    descending = conditions.status not in (None, DelayedStatus.WAITING, DelayedStatus.SENDING)
    order, beyond = ("DESC", "<") if descending else ("ASC", ">")
    position = f"(due_at, sequence) {beyond} (%(after)s, %(sequence)s)" if after else "true"
    statement = (
        f"SELECT {_COLUMNS} FROM delayed_tasks WHERE {conditions.where} AND {position}"
        f" ORDER BY due_at {order}, sequence {order} LIMIT {limit}"
    )
    cursor = {"after": after[0], "sequence": after[1]} if after else {}
    rows = _read(shards, conditions, statement, cursor)
    return sorted(rows, key=lambda row: (row.due_at, row.sequence), reverse=descending)[:limit]


def groups(shards: ShardMap, conditions: DelayedFilter) -> list[DelayedGroup]:
    """Count the tasks that are not sent yet by name. Index: delayed_tasks_name. Cost: one entry for each."""
    # A returned task counts as `sending` until the broker has it.
    statement = f"""
        SELECT status, task, count(*) AS tasks, min(due_at) AS due_at,
               min(due_at) < now() - interval '10 seconds' AS overdue FROM delayed_tasks
        WHERE {conditions.where} AND status IN ('waiting', 'sending', 'failed') GROUP BY status, task
        UNION ALL
        SELECT 'sending', task, count(*), NULL, NULL FROM delayed_tasks
        WHERE {conditions.where} AND status = 'returned' AND release_at < now() + interval '1 minute' GROUP BY task
    """
    by_name: dict[str, DelayedGroup] = {}
    for row in _read(shards, conditions, statement, {}):
        empty = DelayedGroup(task=row.task, waiting=0, sending=0, failed=0, next_due_at=None, overdue=False)
        group = by_name.setdefault(row.task, empty)
        setattr(group, row.status, getattr(group, row.status) + row.tasks)
        if row.status == DelayedStatus.WAITING:
            group.next_due_at = min(row.due_at, group.next_due_at or row.due_at)
            group.overdue |= row.overdue
    return [by_name[name] for name in sorted(by_name)]


def latest_statuses(shards: ShardMap, conditions: DelayedFilter) -> dict[str, DelayedStatus]:
    """Return the status of the latest wait of each task ID. Index: delayed_tasks_pkey."""
    statement = f"SELECT task_id, status FROM delayed_tasks WHERE {conditions.where} ORDER BY received_at"
    return {row.task_id: DelayedStatus(row.status) for row in _read(shards, conditions, statement, {})}


def execute(shard: Shard, statement: str, arguments: dict[str, Any]) -> list[Any]:
    """Return the rows of a statement, executed in a transaction of its own."""
    return transactions.run(shard, lambda conn: named_rows(transactions.driver(conn), statement, arguments))


def _read(shards: ShardMap, conditions: DelayedFilter, statement: str, more: dict[str, Any]) -> list[Any]:
    arguments = conditions.arguments | more
    return [row for shard in conditions.shards_in(shards) for row in execute(shard, statement, arguments)]
