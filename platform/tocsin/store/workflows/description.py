"""Description of one workflow, from stored data alone: its call, relatives, pending work and recent messages."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal
from uuid import UUID

from sqlalchemy import Connection, text

from tocsin.ids import RunKey, parse_run_id
from tocsin.store.run_sql.large_values import EVENT_DATA, IS_OUTLINE
from tocsin.store.run_sql.stuck import ServedQueues
from tocsin.store.runs.manual import key_of
from tocsin.store.workflows import lookup, waits
from tocsin.store.workflows.messages import key_parameters
from tocsin.workflows.history.events import Kind
from tocsin.workflows.values.exact_json import OMITTED, body_of, from_text, task_from_text, task_with_body

MAX_PENDING = 10
MAX_MESSAGES = 20
MessageState = Literal["unread", "received", "unhandled", "refused", "failed"]

_OF_RUN = "partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at"
# Index: the primary keys. Cost: the history backwards to the start of its last chapter.
_WORKFLOW = text(f"""
SELECT r.own, r.rerun_of, r.wait_state, r.finished_at, r.release, j.name, j.definition,
       j.labels || coalesce(r.labels, '{{}}') AS labels, coalesce(r.own ->> 'pool', j.pool) AS pool,
       is_omitted, CASE WHEN NOT is_omitted THEN r.changed_task END AS changed_task,
       CASE WHEN j.json_version = j.version AND NOT is_omitted THEN j.json_body END AS json_body,
       (SELECT max(number) FROM workflow_events WHERE {_OF_RUN}) AS events,
       r.status = 'cancelled' AND (SELECT kind FROM workflow_events WHERE {_OF_RUN} ORDER BY number DESC LIMIT 1)
           <> 'cancelled' AS is_terminated,
       (SELECT {EVENT_DATA} FROM workflow_events WHERE {_OF_RUN} AND number > 0 AND kind IN ('started', 'continued')
        ORDER BY number DESC LIMIT 1) AS first_event
FROM (SELECT * FROM runs WHERE {_OF_RUN}) r JOIN jobs j USING (partition_id, job_id),
     LATERAL (SELECT :is_brief AND {IS_OUTLINE} AS is_omitted) large
""")
# Index: workflow_events_pkey, workflow_inbox_pkey. One statement, because a workflow task moves messages.
_MESSAGES = text(f"""
SELECT number, kind, at, {EVENT_DATA} AS data FROM (
    (SELECT number, kind, at, data FROM workflow_events WHERE {_OF_RUN} AND number > 0
       AND (kind IN ('signal', 'update', 'refused', 'updated') OR kind = 'started' AND data ? 'signals')
     ORDER BY number DESC LIMIT {2 * MAX_MESSAGES})
    UNION ALL
    (SELECT NULL, kind, at, data FROM workflow_inbox WHERE {_OF_RUN} AND kind IN ('signal', 'update')
     ORDER BY at DESC LIMIT {MAX_MESSAGES})
) messages ORDER BY number NULLS LAST, at
""")


@dataclass(slots=True, kw_only=True)
class Message:
    """Signal or update that was sent to a workflow."""

    kind: str
    name: str
    at: datetime
    args: list[Any]
    kwargs: dict[str, Any]
    state: MessageState
    error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """Workflow. `wait_state` is that of `Execution.wait_state`; empty if it is unknown or outdated."""

    workflow_id: str
    call: dict[str, Any]  # name, args, kwargs and context of its last chapter
    labels: dict[str, str]
    pool: str
    release: str | None
    events: int
    parent: RunKey | None
    parent_id: str | None
    is_awaited: bool
    is_terminated: bool
    predecessor: RunKey | None
    successor: RunKey | None
    wait: waits.Wait | None
    wait_state: dict[str, Any]
    messages: list[Message]


def describe(conn: Connection, key: RunKey, served: ServedQueues, *, is_brief: bool = False) -> Description:
    """Return the description of a workflow that exists. Cost: reads its history and the runs of its activities."""
    parameters = key_parameters(key) | {"is_brief": is_brief}
    row = conn.execute(_WORKFLOW, parameters).one()
    own = row.own or {}
    successor = lookup.newest_successor(conn, key)
    task = (
        task_from_text(own["task"])
        if own
        else row.changed_task or task_with_body(row.definition["task"], row.json_body)
    )
    arguments = {"args": [{OMITTED: True}]} if row.is_omitted else body_of(row.changed_task or {}) or {}
    parent = own.get("of") or own.get("parent")
    state = row.wait_state if row.wait_state and row.wait_state.get("events") == row.events else {}
    last_state = (row.wait_state or {}) if row.finished_at else state
    record = lookup.record_of(conn, key)
    # A link has the name of its workflow only in its record.
    function = {"name": record.function} if record and own else {}
    earlier_child = parse_run_id(task["workflow"].get("runId", "")) if own else None
    return Description(
        workflow_id=(lookup.id_of(record) if record else str(key)) if own else row.name,
        call=task.get("workflow", {}) | arguments | function | from_text(row.first_event or {}),
        labels=row.labels,
        pool=row.pool,
        release=row.release,
        events=row.events or 0,
        parent=key_of(UUID(parent["job"]), datetime.fromisoformat(parent["at"]))
        if parent
        else lookup.starter_of(record),
        parent_id=record and lookup.parent_id_of(record),
        is_awaited="of" in own,
        is_terminated=bool(row.is_terminated),
        predecessor=key_of(key.job_id, row.rerun_of)
        if row.rerun_of
        else earlier_child
        if earlier_child != key
        else None,
        successor=None if successor == key else successor,
        wait=waits.of(conn, [key], served, limit=MAX_PENDING, window=None).get(key),
        wait_state=state,
        messages=_messages(conn.execute(_MESSAGES, parameters), last_state.get("unhandled", ())),
    )


def _messages(rows: Iterable[Any], unhandled: Iterable[str]) -> list[Message]:
    """Return the newest messages with their outcomes, oldest first."""
    messages: list[Message] = []
    latest: dict[tuple[str, str], Message] = {}  # signals by name, updates by ID
    for row in rows:
        data = from_text(row.data)
        if row.kind in (Kind.REFUSED, Kind.UPDATED):
            subject = (Kind.SIGNAL, data["name"]) if row.kind == Kind.REFUSED else (Kind.UPDATE, data["id"])
            if "error" in data and (message := latest.get(subject)):
                is_refused = row.kind == Kind.REFUSED or data.get("refused")
                message.state, message.error = "refused" if is_refused else "failed", data["error"]
            continue
        kind = Kind.UPDATE if row.kind == Kind.UPDATE else Kind.SIGNAL
        for fields in data["signals"] if row.kind == Kind.STARTED else [data]:
            name = fields["name"]
            message = Message(
                kind=kind,
                name=name,
                at=row.at,
                args=fields.get("args", []),
                kwargs=fields.get("kwargs", {}),
                state="unread" if row.number is None else "unhandled" if name in unhandled else "received",
            )
            latest[kind, fields["id"] if kind is Kind.UPDATE else name] = message
            messages.append(message)
    return messages[-MAX_MESSAGES:]
