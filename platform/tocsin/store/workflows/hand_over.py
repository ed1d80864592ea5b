"""Transfer of everything that waits for a workflow's run to the run that continues it, after any reset or repair.

| Item of the inbox | Fate |
|---|---|
| signal, update | moves, in its order |
| cancellation by a client | moves; until then, an `answer` sets it aside |
| cancellation by the parent, or for a repair | ends with the old run |
| script | moves, with the history before it; a run that is not a repair gets only its messages |
| end of an activity or child | stays; a script has the outcome |
| query | stays, and is answered from the old history |
| pause, reset | ends with the old run |
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from sqlalchemy import Connection
from sqlalchemy.dialects.postgresql import insert

from tocsin.ids import RunKey
from tocsin.store.schema.tables import workflow_inbox
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows.messages import table_key
from tocsin.store.workflows.task_writes import hand_over_statement
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import MESSAGES, Event, Kind
from tocsin.workflows.values.exact_json import from_text, with_text


def hand_over(conn: Connection, old: RunKey, new: RunKey) -> None:
    """Move the inbox of a run that `repairs.end` has ended."""
    text, arguments = hand_over_statement([(old, new)])
    driver(conn).execute(text.encode(), arguments)


def set_cancellation_aside(conn: Connection, key: RunKey) -> None:
    """Keep a client's unread cancellation through the end of a run, which deletes those without an answer."""
    columns = workflow_inbox.c
    is_request = (
        table_key(workflow_inbox, key) & (columns.kind == Kind.CANCEL.value) & (columns.item != "parent")
    )
    conn.execute(workflow_inbox.update().where(is_request).values(answer=True))


def read_script(conn: Connection, key: RunKey) -> Event | None:
    """Return the repair that waits in the inbox of a run."""
    row = conn.execute(workflow_inbox.select().where(_is_script(key))).first()
    return Event(kind=Kind.REPAIR, at=row.at, data=from_json(from_text(row.data))) if row else None


def take_script(conn: Connection, key: RunKey) -> Event | None:
    """Remove and return the repair that waits in the inbox of a locked run."""
    script = read_script(conn, key)
    conn.execute(workflow_inbox.delete().where(_is_script(key)))
    return script


def _is_script(key: RunKey) -> Any:
    return table_key(workflow_inbox, key) & (workflow_inbox.c.kind == Kind.REPAIR.value)


def discard_script(conn: Connection, key: RunKey) -> list[Event]:
    """Remove a repair that no worker has begun, and return the messages of its script."""
    script = take_script(conn, key)
    return [
        Event(kind=Kind(step["kind"]), at=datetime.fromisoformat(step["at"]), data=step["data"])
        for step in (script.data["steps"] if script else ())
        if step["kind"] in MESSAGES
    ]


def deliver(conn: Connection, key: RunKey, events: Sequence[Event]) -> None:
    """Insert events into the inbox of a workflow, with distinct times, which keep them in this order."""
    rows: list[dict[str, Any]] = []
    for event in events:
        at: datetime = max(event.at, rows[-1]["at"] + timedelta(microseconds=1)) if rows else event.at
        item = event.data["id"] if event.kind is Kind.UPDATE else uuid4().hex
        rows.append({"kind": event.kind.value, "item": item, "at": at, "data": with_text(event.data)})
    run = {"partition_id": key.partition, "job_id": key.job_id, "scheduled_at": key.scheduled_at}
    if rows:
        conn.execute(insert(workflow_inbox).on_conflict_do_nothing(), [run | row for row in rows])
