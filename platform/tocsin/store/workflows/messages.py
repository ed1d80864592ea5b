"""Messages to workflows: signals, updates, queries, and requests to cancel, pause or resume.

Each message is inserted into the workflow's inbox, under the lock of its run (`tell_workflow` in the database), and
wakes the workflow. The next workflow task reads it there and writes the answer: to an update into the history, to a
query into the inbox.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal
from uuid import uuid4

from psycopg import AsyncConnection
from sqlalchemy import Connection, select, text

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, own_run
from tocsin.model.status import FINAL
from tocsin.store.run_sql.large_values import EVENT_DATA
from tocsin.store.runs import cancellation, manual
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs, workflow_inbox
from tocsin.store.shards.arrays import key_arguments, text_array
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.shards.transactions import BusyError, StaleReadError, database_now
from tocsin.store.transitions.workflows import PAUSE, RESUME
from tocsin.store.workflows import ended, lookup, sql
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import MESSAGES, Event, Kind
from tocsin.workflows.requests import update_ids
from tocsin.workflows.values.exact_json import from_text, with_text

_SEND = text("SELECT tell_workflow(:part, :job, :scheduled_at, :kind, :item, CAST(:data AS jsonb))")
_PAUSE = text(PAUSE)
_RESUME = text(RESUME)
_IS_CLOSING = text(f"SELECT {sql.is_closing(':part', ':job', ':scheduled_at')}")
# Index: runs_pkey, triggers_job. Finds a workflow whose start waits for a permit, other runs or its delay.
_IS_WAITING = text("""
SELECT true FROM runs r WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at
  AND started_at IS NULL AND status IN ('scheduled', 'waiting')
  AND (reason IN ('limit', 'upstream') OR status = 'waiting' OR EXISTS (
      SELECT FROM triggers t WHERE t.partition_id = :part AND t.job_id = :job AND t.scheduled_at = :scheduled_at
      AND t.kind = 'run' AND t.fire_at > clock_timestamp()))
""")
_RELEASE = text("SELECT release_paused_runs(CAST(:part AS int2), :job)")
# Index: workflow_events_updates. Returns the outcome of an update, or else its arrival.
_UPDATE = text("""
SELECT kind, data FROM workflow_events
WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at
  AND kind IN ('update', 'updated') AND data ->> 'id' = :id
ORDER BY kind DESC LIMIT 1
""")
_OF_RUN = "partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at"
# Index: workflow_events_updates, the primary keys. Cost: the rest of the update's chapter.
# Finds an update in the history, in the inbox, or in the script of a repair that no worker has stored yet. It is
# undone if its chapter has failed and another attempt follows. Events of removed chapters have negative numbers.
_EARLIER_UPDATE = text(f"""
SELECT max(data ->> 'name') AS name, bool_or(CASE WHEN number < 0 THEN data ? 'undone' ELSE (
    SELECT kind = 'failed'
           AND (data ? 'retryAt' OR EXISTS (SELECT FROM workflow_events WHERE {_OF_RUN} AND number > e.number))
    FROM workflow_events e WHERE {_OF_RUN} AND number > u.number AND kind IN ('failed', 'continued')
    ORDER BY number LIMIT 1
) END) AS is_undone
FROM workflow_events u WHERE {_OF_RUN} AND kind IN ('update', 'updated') AND data ->> 'id' = :id HAVING count(*) > 0
UNION ALL
SELECT data ->> 'name', false FROM workflow_inbox WHERE {_OF_RUN} AND kind = 'update' AND item = :id
UNION ALL
SELECT step #>> '{{data,name}}', false FROM workflow_inbox, jsonb_array_elements(data -> 'steps') step
WHERE {_OF_RUN} AND kind = 'repair' AND step ->> 'kind' = 'update' AND step #>> '{{data,id}}' = :id
""")
# Index: jobs_pkey, workflow_inbox_pkey, workflow_events_updates.
_ANSWERS = """
SELECT (SELECT namespace FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id), coalesce(
    (SELECT answer FROM workflow_inbox i WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id
     AND i.scheduled_at = k.scheduled_at AND i.kind = 'query' AND i.item = k.id),
    (SELECT data FROM workflow_events e WHERE e.partition_id = k.partition_id AND e.job_id = k.job_id
     AND e.scheduled_at = k.scheduled_at AND ON_DAYS(e.scheduled_at)
     AND e.kind = 'updated' AND e.data ->> 'id' = k.id LIMIT 1))
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(ids)s::text[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, id, n)
ORDER BY k.n
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """Answer to a query or an update; pending until `is_complete`."""

    key: RunKey  # the run that answers: after a reset, the new one
    result: Any = None
    error: str | None = None
    is_complete: bool = False


def key_parameters(key: RunKey) -> dict[str, Any]:
    """Return the parameters that identify a run in a statement."""
    return {"part": key.partition, "job": key.job_id, "scheduled_at": key.scheduled_at}


def lift_time_limit(conn: Connection) -> None:
    """Let the statements of this transaction take as long as a workflow's history and runs require."""
    conn.execute(text("SET LOCAL statement_timeout = 0"))


def send(conn: Connection, key: RunKey, kind: str, item: str, data: Mapping[str, Any]) -> None:
    """Insert an item into the inbox of a workflow, and wake it. Raises ConflictError `workflow_ended`."""
    if kind in MESSAGES and conn.execute(_IS_CLOSING, key_parameters(key)).scalar():
        raise BusyError
    message = {"kind": kind, "item": item, "data": json.dumps(with_text(data))}
    if not conn.execute(_SEND, key_parameters(key) | message).scalar():
        raise ConflictError(
            f"workflow {key} has ended",
            code="workflow_ended",
            fix=f"read its outcome with GET /workflows/{key}",
        )


def signal(
    conn: Connection,
    key: RunKey,
    name: str,
    args: list[Any],
    kwargs: dict[str, Any],
    *,
    with_start: bool = False,
) -> None:
    """Send a signal. Each attempt receives the one sent `with_start`. Raises ConflictError `workflow_ended`."""
    data = {"name": name, "args": args, "kwargs": kwargs, **({"withStart": True} if with_start else {})}
    send(conn, key, Kind.SIGNAL, uuid4().hex, data)


def ask(
    conn: Connection,
    key: RunKey,
    kind: Literal["query", "update"],
    name: str,
    args: list[Any],
    kwargs: dict[str, Any],
    update_id: str | None = None,
) -> str:
    """Send a query or an update; return the ID of its answer, for `reply`.

    An update whose ID the workflow has received is not sent again. A workflow that has ended answers queries from its
    history. Raises ConflictError `workflow_ended` and InvalidError for an update.
    """
    if update_id is not None and _is_repetition(conn, key, update_id, name):
        return update_id
    answer_id = update_id or uuid4().hex
    data = {"id": answer_id, "name": name, "args": args, "kwargs": kwargs}
    try:
        send(conn, key, kind, answer_id, data)
    except ConflictError:
        if kind != "query":
            raise
        ended.ask(conn, key, answer_id, with_text(data))
    return answer_id


def _is_repetition(conn: Connection, key: RunKey, update_id: str, name: str) -> bool:
    """Return whether the workflow has this update. Raises InvalidError if its outcome would mislead the sender."""
    conn.execute(select(runs.c.status).where(run_condition(key)).with_for_update(key_share=True))
    parameters = key_parameters(key) | {"id": update_id}
    if (earlier := conn.execute(_EARLIER_UPDATE, parameters).first()) is None:
        return False
    if earlier.name not in (None, name):
        raise update_ids.reused(update_id, earlier.name)
    if earlier.is_undone and "error" not in conn.execute(_UPDATE, parameters).one().data:
        raise update_ids.undone(update_id)
    return True


def reply(conn: Connection, key: RunKey, answer_id: str) -> Reply:
    """Return the answer to a query or an update, complete or pending.

    Raises NotFoundError for an unknown ID, ConflictError if the workflow ended without an answer.
    """
    # A workflow task moves a message from the inbox to the history and ends the run, so they are read in that order.
    has_ended = _has_ended(conn, key)
    columns = workflow_inbox.c
    is_message = columns.kind.in_([Kind.QUERY.value, Kind.UPDATE.value]) & (columns.item == answer_id)
    items = select(columns.kind, columns.answer).where(table_key(workflow_inbox, key))
    # The script of a repair may contain the update.
    message = conn.execute(
        items.where(is_message | (columns.kind == Kind.REPAIR.value)).order_by(columns.kind)
    ).first()
    if message is not None and message.answer is not None:
        return _reply(key, message.answer)
    event = conn.execute(_UPDATE, key_parameters(key) | {"id": answer_id}).first()
    if event is not None and event.kind == Kind.UPDATED:
        return _reply(key, event.data)
    if has_ended and (message is None or message.kind != Kind.QUERY):
        if (successor := lookup.newest_successor(conn, key)) != key:
            with suppress(NotFoundError):  # a run that starts over has not received the update
                return reply(conn, successor, answer_id)
        raise ConflictError(
            f"workflow {key} ended without an answer",
            code="workflow_ended",
            fix=f"see its status at GET /workflows/{key}",
        )
    if message is None and event is None:
        if _has_ended(conn, key):  # just now, which has removed the message
            return reply(conn, key, answer_id)
        raise NotFoundError(f"workflow {key} has no query or update with the answer ID {answer_id[:40]!r}")
    return Reply(key=key)


async def complete_replies(
    conn: AsyncConnection[Any], requests: Sequence[tuple[AwaitedEvent, str]]
) -> list[Reply | None]:
    """Return the answers that exist, each for a caller of the given namespace; `reply` explains the others."""
    replies: dict[tuple[AwaitedEvent, str], Reply] = {}
    for group in groups(requests, lambda request: request[0].key):
        keys = [awaited.key for awaited, _ in group]
        arguments = key_arguments(keys) | {"ids": text_array(awaited.answer for awaited, _ in group)}
        cursor = await conn.execute(Days.of_keys(keys).bind(_ANSWERS).encode(), arguments)
        for (awaited, caller), (namespace, data) in zip(group, await cursor.fetchall(), strict=True):
            if data is not None and namespace == caller:
                replies[awaited, caller] = _reply(awaited.key, data)
    return [replies.get(request) for request in requests]


def _has_ended(conn: Connection, key: RunKey) -> bool:
    return conn.execute(select(runs.c.status).where(run_condition(key))).scalar() in FINAL


def _reply(key: RunKey, data: dict[str, Any]) -> Reply:
    answer = from_text(data)
    return Reply(key=key, result=answer.get("result"), error=answer.get("error"), is_complete=True)


def cancel(conn: Connection, key: RunKey, reason: str | None, item: Event | None = None) -> None:
    """Request cancellation; the workflow's code may clean up first. Raises ConflictError `workflow_ended`.

    A workflow that waits for its start has nothing to clean up, and ends immediately. `item` is the request
    that a link has received.
    """
    if conn.execute(_IS_WAITING, key_parameters(key)).first():
        cancellation.cancel(conn, key, reason)
        if conn.execute(select(runs.c.started_at).where(run_condition(key))).scalar() is not None:
            raise StaleReadError  # a worker has started it in the meantime
        return
    message = f"cancelled on request: {reason}" if reason else "cancelled on request"
    send(conn, key, Kind.CANCEL, item.item if item else "cancel", item.data if item else {"reason": message})


def terminate(conn: Connection, key: RunKey, reason: str | None) -> None:
    """End the workflow immediately, without running its code again. Raises ConflictError `run_final`."""
    lift_time_limit(conn)
    cancellation.cancel(conn, key, reason)


def pause(conn: Connection, key: RunKey, reason: str | None) -> None:
    """Begin no further workflow task, activity or child. Raises ConflictError `workflow_ended`."""
    send(conn, key, "pause", "pause", {"reason": reason})
    conn.execute(_PAUSE, key_parameters(key) | {"why": reason or "paused on request"})


def resume(conn: Connection, key: RunKey) -> None:
    """Resume a paused workflow, which then reads its new messages. Raises ConflictError if it is not paused."""
    # Locked first: a worker that lets this workflow or one of its runs wait sees the resume, or this sees them wait.
    run = conn.execute(runs.select().where(run_condition(key)).with_for_update(key_share=True)).one()
    paused = (table_key(workflow_inbox, key), workflow_inbox.c.kind == "pause")
    if conn.execute(workflow_inbox.delete().where(*paused)).rowcount == 0:
        raise ConflictError(
            f"workflow {key} is not paused", code="workflow_not_paused", fix="no action is needed"
        )
    conn.execute(_RESUME, key_parameters(key))
    lift_time_limit(conn)
    conn.execute(_RELEASE, key_parameters(own_run(key, 0)))
    # A run that has not started has its trigger, or waits for a permit or for upstream jobs.
    if run.status == "scheduled" and run.attempt > 0:
        manual.put_run_trigger(
            conn,
            key.job_id,
            key.scheduled_at,
            fire_at=database_now(conn),
            attempt=run.attempt,
            job_version=run.job_version,
            has_overlap_policy=False,
        )


def history(
    conn: Connection, key: RunKey, after: int = 0, limit: int | None = None, *, is_brief: bool = False
) -> list[tuple[int, Event]]:
    """Return events with their numbers, oldest first. Index: workflow_events_pkey."""
    statement = text(f"""SELECT number, kind, at, {EVENT_DATA} AS data FROM workflow_events
        WHERE {_OF_RUN} AND number > :after ORDER BY number LIMIT :limit""")
    rows = conn.execute(
        statement, key_parameters(key) | {"after": after, "limit": limit, "is_brief": is_brief}
    )
    return [
        (row.number, Event(kind=Kind(row.kind), at=row.at, data=from_json(from_text(row.data))))
        for row in rows
    ]


def table_key(table: Any, key: RunKey) -> Any:
    """Return the condition that selects the rows of one workflow."""
    return (
        (table.c.partition_id == key.partition)
        & (table.c.job_id == key.job_id)
        & (table.c.scheduled_at == key.scheduled_at)
    )
