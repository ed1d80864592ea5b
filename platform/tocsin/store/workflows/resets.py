"""Resets: a new run continues a workflow from a copy of its history, and the old run ends.

A reset *to an input* repeats everything after that input. A *repair* continues after the last event with corrected
code, and repeats nothing that has ended:

- The result of an activity that the old run has not read is passed to the new run.
- An interrupted activity is executed again with its idempotency key. If it must not be repeated, it fails instead.
- A child that was in progress, or whose failure ended the workflow, is repaired in the same way. Its history is
  copied now, and its run is created when the workflow requests it again.

Both pass on the signals that are not in the copied history. Cost: the stored chapters of all repaired workflows.

Weakness: if corrected code no longer requests a child, the rows in that child's inbox remain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Connection, select, text

from tocsin.errors import ConflictError
from tocsin.ids import RunKey, own_run
from tocsin.model.status import FINAL, Reason, RunStatus
from tocsin.store.runs import cancellation, manual
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs, workflow_inbox
from tocsin.store.shards.transactions import database_now
from tocsin.store.workflows.messages import history, key_parameters, table_key
from tocsin.store.workflows.workflow_tasks import is_unrepeatable, outcome_of
from tocsin.workflows.exact import from_text, with_text
from tocsin.workflows.history import ENDINGS, INPUTS, REQUESTS, Event, Kind

History = Sequence[tuple[int, Event]]  # events with their numbers
_ENDS_OF_REQUESTS = (Kind.ACTIVITY_ENDED, Kind.CHILD_ENDED, Kind.DROPPED)
_INTERRUPTED = {
    "reason": Reason.CANCELLED.value,
    "error": "it was interrupted when its workflow ended and must not be repeated; it may have taken effect",
}

# Index: workflow_events_pkey.
_COPY = text("""
INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
SELECT partition_id, :new_job, :new, number, kind, at, data FROM workflow_events
WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at AND number < :event
""")
# Index: runs_pkey, run_outputs_pkey. Returns these activities of a workflow, as far as they have begun.
_BEGUN = text("""
SELECT CAST(r.own ->> 'seq' AS int) AS seq, r.status, r.reason, r.error, r.own -> 'retryPolicy' AS retry_policy,
       r.finished_at, coalesce(r.output, o.content) AS output, coalesce(r.output_type, o.content_type) AS output_type
FROM runs r LEFT JOIN run_outputs o USING (partition_id, job_id, scheduled_at, attempt)
WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = ANY(:times) AND r.started_at IS NOT NULL
""")
_CANCEL_ACTIVITIES = text(
    "SELECT drop_own_runs(CAST(:part AS int2), :job, :scheduled_at, :scheduled_at + interval '1 hour', false, :why)"
)


def reset(conn: Connection, key: RunKey, event: int | None, reason: str | None) -> RunKey:
    """Start a new run with a copy of the history before `event`, and return its key.

    Without `event`, or with the number of the event that ended the workflow, the workflow is repaired. Raises
    ConflictError `no_reset_point`.
    """
    if conn.execute(select(runs.c.own).where(run_condition(key))).scalar() is not None:
        raise ConflictError(
            f"workflow {key} is a child, which cannot be reset alone",
            code="no_reset_point",
            fix="reset the workflow that started it: that also continues a child that has failed",
        )
    _lock(conn, key)
    events = history(conn, key)
    first_omitted = _input_number(events, event)
    new = manual.rerun(conn, key, may_be_live=True)
    # A worker reads the history only of runs that have started before.
    conn.execute(runs.update().where(run_condition(new)).values(started_at=database_now(conn)))
    _continue(conn, key, new, events, first_omitted, reason or "the workflow was reset")
    return new


def _lock(conn: Connection, key: RunKey) -> None:
    """Lock a workflow, so that it stores no events and receives no messages."""
    cancellation.lock_run_triggers(conn, key.job_id, key.scheduled_at)
    conn.execute(select(runs.c.status).where(run_condition(key)).with_for_update())


def _input_number(events: History, number: int | None) -> int | None:
    """Return the number of the input to reset to; None for a repair. Raises ConflictError."""
    event = dict(events).get(number) if number else None
    if events and (number is None or (number == events[-1][0] and events[-1][1].kind in ENDINGS)):
        return None
    if event is not None and event.kind in (INPUTS | ENDINGS) - {Kind.STARTED}:
        return number
    cause = (
        "the history is empty"
        if number is None
        else f"event {number} is {event.kind if event else 'unknown'}"
    )
    raise ConflictError(
        f"{cause}; a workflow can only be reset to an input or to its end",
        code="no_reset_point",
        fix="give the number of a signal, a fired timer or an ended activity, or omit it",
    )


def _continue(
    conn: Connection, old: RunKey, new: RunKey, events: History, first_omitted: int | None, reason: str
) -> None:
    """Give `new` the history and the inbox to continue `old`, and end that. A repair has no `first_omitted`."""
    is_repair = first_omitted is None
    first_omitted = first_omitted or _repair_point(conn, old, events)
    copied = [event for number, event in events if number < first_omitted]
    pending, inbox = _pending(copied), _inbox(conn, old)
    if is_repair:
        for request in pending.values():
            if request.kind is Kind.CHILD_WANTED:
                _repair_child(conn, own_run(old, request.seq), own_run(new, request.seq), reason)
    conn.execute(_CANCEL_ACTIVITIES, key_parameters(own_run(old, 0)) | {"why": reason})
    results = _results(conn, old, pending, inbox) if is_repair else {}
    _cancel(conn, old, reason)
    parameters = {"new_job": new.job_id, "new": new.scheduled_at, "event": first_omitted}
    conn.execute(_COPY, key_parameters(old) | parameters)
    data = {
        "from": str(old),
        "to": str(new),
        "event": first_omitted,
        "repeat": sorted(pending - results.keys()),
    }
    is_open = is_repair or dict(events)[first_omitted].kind in ENDINGS
    notice = Event(kind=Kind.RESET, at=database_now(conn), data=data | ({"open": True} if is_open else {}))
    signals = _signals([*(event for number, event in events if number >= first_omitted), *inbox])
    items = [("reset", notice), *results.items(), *((f"{n:06}", signal) for n, signal in enumerate(signals))]
    run = {"partition_id": new.partition, "job_id": new.job_id, "scheduled_at": new.scheduled_at}
    conn.execute(
        workflow_inbox.insert(),
        [
            run | {"kind": e.kind.value, "item": str(item), "at": e.at, "data": with_text(e.data)}
            for item, e in items
        ],
    )


def _repair_child(conn: Connection, old: RunKey, new: RunKey, reason: str) -> None:
    _lock(conn, old)
    if events := history(conn, old):
        _continue(conn, old, new, events, None, reason)
    else:
        _cancel(conn, old, reason)


def _cancel(conn: Connection, key: RunKey, reason: str) -> None:
    if conn.execute(select(runs.c.status).where(run_condition(key))).scalar() not in (None, *FINAL):
        cancellation.cancel(conn, key, reason)


def _repair_point(conn: Connection, key: RunKey, events: History) -> int:
    """Return the number of the first event that only follows from the failure."""
    kept = list(events)
    if kept[-1][1].kind in ENDINGS:
        kept.pop()
        while kept[-1][1].kind is Kind.DROPPED:  # a task group cancels its other tasks before it raises
            kept.pop()
        last = kept[-1][1]
        if last.kind is Kind.CHILD_ENDED and "error" in last.data:
            status = select(runs.c.status).where(run_condition(own_run(key, last.seq)))
            if conn.execute(status).scalar() == RunStatus.FAILED:
                kept.pop()
    return kept[-1][0] + 1


def _pending(events: Sequence[Event]) -> dict[int, Event]:
    """Return the requests that are in progress after these events, by their numbers."""
    pending: dict[int, Event] = {}
    for event in events:
        if event.kind is Kind.CONTINUED:
            pending.clear()
        elif event.kind in REQUESTS and event.data.get("awaited", True):
            pending[event.seq] = event
        elif event.kind in _ENDS_OF_REQUESTS and not event.data.get("unlessStarted"):
            pending.pop(event.seq, None)
    return pending


def _inbox(conn: Connection, key: RunKey) -> list[Event]:
    """Return the unread signals, and the unread results of activities without a run."""
    columns = workflow_inbox.c
    statement = workflow_inbox.select().where(
        table_key(workflow_inbox, key), columns.kind.in_([Kind.SIGNAL.value, Kind.ACTIVITY_ENDED.value])
    )
    rows = conn.execute(statement.order_by(columns.at, columns.item))
    return [Event(kind=Kind(row.kind), at=row.at, data=from_text(row.data)) for row in rows if row.data]


def _results(
    conn: Connection, key: RunKey, pending: dict[int, Event], inbox: Sequence[Event]
) -> dict[int, Event]:
    """Return the ends of those pending activities that must not be executed again."""
    results = {event.seq: event for event in inbox if event.seq in pending}
    times = [own_run(key, seq).scheduled_at for seq, e in pending.items() if e.kind is Kind.ACTIVITY_WANTED]
    now = database_now(conn)
    for run in conn.execute(_BEGUN, key_parameters(own_run(key, 0)) | {"times": times}):
        outcome: dict[str, Any]
        if run.status in (RunStatus.SUCCEEDED, RunStatus.FAILED):
            outcome = outcome_of(run.status, run.reason, run.error, run.output, run.output_type)
        elif is_unrepeatable(run.retry_policy):
            outcome = _INTERRUPTED
        else:
            continue
        results[run.seq] = Event(
            kind=Kind.ACTIVITY_ENDED, at=run.finished_at or now, data={"seq": run.seq, **outcome}
        )
    return results


def _signals(events: Sequence[Event]) -> list[Event]:
    """Return the signals among these events, with those that arrived too late for an end."""
    signals = []
    for event in events:
        if event.kind is Kind.SIGNAL:
            signals.append(event)
        elif event.kind in ENDINGS:
            signals += [
                Event(kind=Kind.SIGNAL, at=event.at, data=data) for data in event.data.get("signals", ())
            ]
    return signals
