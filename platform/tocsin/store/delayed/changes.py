"""Cancel, send, move or return the tasks that are waiting or have failed."""

from __future__ import annotations

from datetime import datetime

from tocsin.model.delayed_task import DelayedAction
from tocsin.store.delayed import sql
from tocsin.store.delayed.listing import DelayedFilter, execute
from tocsin.store.shards import ShardMap

MAX_CHANGED = 10_000  # tasks that one request selects by a filter
# The assignments of each action, and the tasks that it has not changed yet: a repeated request continues with them.
_ACTIONS = {
    DelayedAction.CANCEL: (f"status = 'cancelled', {sql.RELEASE_NOW}", "true"),
    DelayedAction.RETURN: (f"status = 'returned', {sql.RELEASE_NOW}", "true"),
    DelayedAction.SEND: (sql.RESCHEDULE.format(time="now()"), "(due_at > now() OR status = 'failed')"),
    DelayedAction.MOVE: (sql.RESCHEDULE.format(time="%(to)s"), "(due_at <> %(to)s OR status = 'failed')"),
}


def change(
    shards: ShardMap, conditions: DelayedFilter, action: DelayedAction, to: datetime | None
) -> list[str]:
    """Change matching tasks, at most MAX_CHANGED of a filter, and return the task ID of each changed wait."""
    assignments, is_unchanged = _ACTIONS[action]
    selection = f"{conditions.where} AND {sql.CHANGEABLE}"
    if not conditions.task_ids:
        selection += f" AND {is_unchanged}"
    # The lock waits for a node's claim, after which the status no longer matches.
    statement = f"""
        UPDATE delayed_tasks SET {assignments} WHERE (partition_id, task_id, sequence) IN (
            SELECT partition_id, task_id, sequence FROM delayed_tasks WHERE {selection} LIMIT %(limit)s
            FOR UPDATE OF delayed_tasks
        ) RETURNING task_id
    """
    task_ids: list[str] = []
    for shard in conditions.shards_in(shards):
        arguments = conditions.arguments | {"to": to}
        arguments["limit"] = None if conditions.task_ids else MAX_CHANGED - len(task_ids)
        task_ids += [row.task_id for row in execute(shard, statement, arguments)]
    return task_ids
