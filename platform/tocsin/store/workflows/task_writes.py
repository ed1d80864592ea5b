"""Write the decisions of workflow tasks: events, children, streams, labels and dropped activities.

The caller holds the locks of the workflows, except for `append`. `attempts` are the arguments that identify the lease
and the ending of each workflow task.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from tocsin.clock import now, to_micros
from tocsin.ids import RunKey, own_run, parse_run_id
from tocsin.model.status import FINAL
from tocsin.store.shards.arrays import array, bytes_array, key_arguments, text_array, to_text
from tocsin.store.shards.async_connections import Connection, execute_long
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import creation, details, workflows
from tocsin.store.workflows import sql, streams
from tocsin.store.workflows.workflow_tasks import ChildRun, WorkflowTask
from tocsin.workflows.history.events import GIVEN_UP, STOPPED, Kind
from tocsin.workflows.values.exact_json import outline_of, task_with_text, with_text
from tocsin.workflows.values.json_text import encode_json

_CHUNK_ITEMS = 100


async def store(
    conn: Connection,
    keys: Sequence[RunKey],
    workflow_tasks: Sequence[WorkflowTask],
    endings: Sequence[str],
    attempts: dict[str, Any],
) -> list[tuple[int, str, bool]]:
    """Store workflow tasks, and start the activities and children that they requested.

    Returns for each stored task its position from 1, its run's status, and whether the run has an overlap policy.
    """
    arguments = attempts | workflow_task_arguments(workflow_tasks)
    days = Days.of_keys(keys)
    cursor = await execute_long(conn, days.bind(workflows.STORE_TASKS), arguments)
    rows = await cursor.fetchall()
    stored = [row[:3] for row in rows]
    children = [
        (keys[n - 1], child)
        for n, status, is_stale in stored
        for child in workflow_tasks[n - 1].children_to_start(endings[n - 1], status, is_stale)
    ]
    if children:
        arguments = key_arguments([key for key, _ in children]) | child_arguments(workflow_tasks, children)
        await conn.execute(days.bind(creation.START_CHILDREN), arguments)
        if continued := continued_children(children):
            await conn.execute(*hand_over_statement(continued))
        ended = {keys[n - 1] for n, status, _ in stored if status in FINAL}
        ended_partitions = {key.partition for key in ended}
        if parents := {key for key, _ in children if key.partition in ended_partitions} - ended:
            await conn.execute(days.bind(workflows.DROP_LATE_CHILDREN), key_arguments(sorted(parents)))
    if chunks := [
        streams.Chunk(key=keys[n - 1], at=now(), values=items[start : start + _CHUNK_ITEMS])
        for n, _, is_stale in stored
        if (items := workflow_tasks[n - 1].items_to_store(is_stale))
        for start in range(0, len(items), _CHUNK_ITEMS)
    ]:
        await streams.append(conn, chunks)
    return [(n, status, has_overlap_policy) for n, status, _, has_overlap_policy, _ in rows]


async def append(
    conn: Connection, keys: Sequence[RunKey], workflow_tasks: Sequence[WorkflowTask], attempts: dict[str, Any]
) -> dict[RunKey, bool]:
    """Store workflow tasks that only add events; return whether each workflow has new messages."""
    cursor = await conn.execute(
        Days.of_keys(keys).bind(sql.APPEND), attempts | event_arguments(workflow_tasks)
    )
    return {RunKey(job, to_micros(at)): has_messages for job, at, has_messages in await cursor.fetchall()}


def run_changes(
    keys: Sequence[RunKey], workflow_tasks: Sequence[WorkflowTask]
) -> list[tuple[str, dict[str, Any]]]:
    """Return the statements that drop activities and change labels, which follow the other results of a batch."""
    statements = (
        (sql.DROP, dropped_arguments(keys, workflow_tasks)),
        (workflows.STOP_CHILDREN, stopped_arguments(keys, workflow_tasks)),
        (details.LABEL, label_arguments(keys, workflow_tasks)),
    )
    return [
        (Days.with_children(keys).bind(statement), arguments)
        for statement, arguments in statements
        if arguments
    ]


def workflow_task_arguments(workflow_tasks: Sequence[WorkflowTask]) -> dict[str, Any]:
    """Return the arguments of STORE_TASKS, except for the leases, their endings and errors."""
    return {
        **event_arguments(workflow_tasks),
        "wakes": array([workflow_task.wake_at for workflow_task in workflow_tasks]),
        "wakes_before": array([workflow_task.previous_wake_at for workflow_task in workflow_tasks]),
        "forget": array([workflow_task.forget for workflow_task in workflow_tasks]),
        "contents": bytes_array([workflow_task.output for workflow_task in workflow_tasks]),
        "permanents": array([bool(task.end and task.end.data.get("permanent")) for task in workflow_tasks]),
        "wait_states": text_array(task.wait_state for task in workflow_tasks),
        "last_inputs": array([workflow_task.last_input for workflow_task in workflow_tasks]),
        "ending_inputs": array([workflow_task.ending_input for workflow_task in workflow_tasks]),
        "has_unseen": array([workflow_task.has_unseen_messages for workflow_task in workflow_tasks]),
        "has_children": array([bool(workflow_task.child_runs) for workflow_task in workflow_tasks]),
    }


def child_arguments(
    workflow_tasks: Sequence[WorkflowTask], children: Sequence[tuple[RunKey, ChildRun]]
) -> dict[str, Any]:
    """Return the arguments of START_CHILDREN, except for the keys of the workflows."""
    with_owner = next(
        (workflow_task for workflow_task in workflow_tasks if workflow_task.owner), workflow_tasks[0]
    )
    definitions, large_tasks = zip(*(_stored_definition(key, child) for key, child in children), strict=True)
    return {
        "owner": with_owner.owner,
        "lease": with_owner.lease,
        "own_jobs": [own_run(key, 0).job_id for key, _ in children],
        "owns": text_array(map(to_text, definitions)),
        "large_tasks": text_array(large_tasks),
        "own_tokens": [child.token for _, child in children],
        "own_attempts": [child.attempt for _, child in children],
    }


def continued_children(children: Sequence[tuple[RunKey, ChildRun]]) -> list[tuple[RunKey, RunKey]]:
    """Return the old and the new run of each child that continues one of a repaired workflow."""
    pairs = (
        (parse_run_id(child.definition["task"].get("workflow", {}).get("runId", "")), own_run(key, child.seq))
        for key, child in children
    )
    return [(old, new) for old, new in pairs if old is not None and old != new]


def event_arguments(workflow_tasks: Sequence[WorkflowTask]) -> dict[str, Any]:
    """Return the arguments of STORE_TASKS and APPEND: new events, and items to remove from the inbox."""
    events = [
        [
            {
                "number": number,
                "kind": event.kind,
                "at": event.at,
                "data": with_text(event.data, event.payload),
            }
            for number, event in enumerate(workflow_task.events, start=workflow_task.history + 1)
        ]
        for workflow_task in workflow_tasks
    ]
    items = {
        f"{n}/{event.kind}/{event.item}": number
        for n, workflow_task in enumerate(workflow_tasks, start=1)
        for number, event in enumerate(
            (*workflow_task.events, *workflow_task.unread), start=workflow_task.history + 1
        )
        if event.item
    }
    for n, workflow_task in enumerate(workflow_tasks, start=1):
        items |= {
            f"{n}/{event.kind}/{event.item}": workflow_task.history + 1 for event in workflow_task.consumed
        }
    return {"events": to_text(events), "items": to_text(items)}


def _stored_definition(key: RunKey, child: ChildRun) -> tuple[dict[str, Any], str | None]:
    """Return `runs.own` and `runs.changed_task`. The database reports the run's end to the workflow in `of`."""
    workflow = {"job": str(key.job_id), "at": key.scheduled_at.isoformat()}
    outline = outline_of(task := child.definition["task"])
    definition = {**child.definition, "task": outline or task_with_text(task)}
    relation = "of" if child.definition.get("awaited", True) else "parent"
    return {"seq": child.seq, **definition, relation: workflow}, encode_json(
        task
    ).decode() if outline else None


def label_arguments(keys: Sequence[RunKey], workflow_tasks: Sequence[WorkflowTask]) -> dict[str, Any] | None:
    """Return the arguments of LABEL; None if no label changes."""
    changes: dict[RunKey, dict[str, Any]] = {}
    for key, workflow_task in zip(keys, workflow_tasks, strict=True):
        for event in workflow_task.events:
            if event.kind is Kind.LABELLED:
                changes[key] = changes.get(key, {}) | event.data["labels"]
    if not changes:
        return None
    return key_arguments(list(changes)) | {"labels": [to_text(labels) for labels in changes.values()]}


def dropped_arguments(
    keys: Sequence[RunKey], workflow_tasks: Sequence[WorkflowTask]
) -> dict[str, Any] | None:
    """Return the arguments of DROP; None if no activity or child was dropped."""
    seqs: dict[tuple[RunKey, bool, str], list[int]] = defaultdict(list)
    for key, workflow_task in zip(keys, workflow_tasks, strict=True):
        for event in workflow_task.events:
            if event.kind is Kind.DROPPED and event.data.get("waits") != "child":
                why = STOPPED if event.data.get("waits") else GIVEN_UP
                seqs[own_run(key, 0), bool(event.data.get("unlessStarted")), why].append(event.seq)
        if workflow_task.dropped:
            seqs[own_run(key, 0), False, GIVEN_UP] += workflow_task.dropped
    if not seqs:
        return None
    return key_arguments([key for key, _, _ in seqs]) | {
        "not_begun": [not_begun for _, not_begun, _ in seqs],
        "whys": [why for _, _, why in seqs],
        "seqs": [array(numbers) for numbers in seqs.values()],
    }


def stopped_arguments(
    keys: Sequence[RunKey], workflow_tasks: Sequence[WorkflowTask]
) -> dict[str, Any] | None:
    """Return the arguments of STOP_CHILDREN; None if no workflow waits for the end of a cancelled child."""
    children = [
        own_run(key, event.seq)
        for key, workflow_task in zip(keys, workflow_tasks, strict=True)
        for event in workflow_task.events
        if event.kind is Kind.DROPPED and event.data.get("waits") == "child"
    ]
    return key_arguments(children) if children else None


def hand_over_statement(pairs: Sequence[tuple[RunKey, RunKey]]) -> tuple[str, dict[str, Any]]:
    """Return the statement of `hand_over` and its arguments, for pairs of an old and a new run."""
    old = [old for old, _ in pairs]
    new = key_arguments([new for _, new in pairs])
    arguments = key_arguments(old) | {"new_jobs": new["jobs"], "new_times": new["scheduled_times"]}
    return Days.of_keys(old).bind(sql.HAND_OVER), arguments
