"""Resets: a new run continues a workflow from a copy of its history, and the old run ends.

A reset *to an input* repeats everything after that input, and delivers the later signals and updates again. A
*repair* continues after the failure with corrected code, and repeats nothing that has ended (`repairs`).

The new run of a detached child belongs to the hidden job of the old run's activities, where its time cannot be that
of another run.
"""

from __future__ import annotations

from collections.abc import Sequence

from psycopg.types.json import Jsonb
from sqlalchemy import Connection, select, text

from tocsin.errors import ConflictError
from tocsin.ids import RunKey, own_run
from tocsin.model.status import FINAL
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.jobs import workflow_id_locks
from tocsin.store.runs import manual
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema import days
from tocsin.store.schema.tables import jobs, runs, workflow_events
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.transitions import creation, details
from tocsin.store.workflows import lookup, repairs
from tocsin.store.workflows.consent import NO_CONSENT, Consent
from tocsin.store.workflows.hand_over import deliver, discard_script, hand_over
from tocsin.store.workflows.messages import history, key_parameters, lift_time_limit, table_key
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import ENDINGS, INPUTS, MESSAGES, Event, Kind
from tocsin.workflows.messages import listed_in

History = Sequence[tuple[int, Event]]  # events with their numbers

# Index: workflow_events_pkey.
_COPY = text("""
INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
SELECT partition_id, :new_job, :new, number, kind, at, data FROM workflow_events
WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at AND number < :event
""")


def reset(
    conn: Connection,
    key: RunKey,
    event: int | None,
    reason: str | None,
    *,
    by_parent: bool = False,
    consent: Consent = NO_CONSENT,
) -> RunKey:
    """Start a new run with a copy of the history before `event`, and return its key.

    Without `event`, or with the number of the event that ended the workflow, the workflow is repaired. A repair
    `by_parent` also continues a workflow that its parent has cancelled.

    Raises ConflictError `no_reset_point` or `workflow_id_taken`.
    """
    lift_time_limit(conn)
    reason = reason or "the workflow was reset"
    columns = runs.c.own, runs.c.labels, runs.c.stands_for, runs.c.kept_time
    run = conn.execute(select(*columns).where(run_condition(key))).one()
    if run.own is not None and run.own.get("awaited", True):
        raise ConflictError(
            f"workflow {key} is a child that its parent awaits, so it cannot be reset alone",
            code="no_reset_point",
            fix="reset the workflow that started it: that also continues a child that has failed",
        )
    live = workflow_id_locks.lock_id(conn, key.job_id)
    _refuse_other_kind(conn, key)
    repairs.lock(conn, key)  # also orders concurrent resets of workflows that have no ID
    first_omitted = _input_number(conn, key, event)
    _refuse_second_run(conn, key, live, is_repair=first_omitted is None)
    if first_omitted is None and not by_parent:
        _refuse_cancelled(conn, key)
    if consent.repeats_failed and not by_parent and repairs.has_script(conn, key):
        raise ConflictError(
            f"no worker has begun the last repair of workflow {key}, so its failed calls are not known yet",
            code="no_reset_point",
            fix="start a worker with its code, and then reset the workflow again",
        )
    new = manual.rerun(conn, key, may_be_live=True) if run.own is None else _continue_detached(conn, key)
    # A worker reads the history only of runs that have started before.
    values = {"labels": None if run.labels is None else Jsonb(run.labels), "kept_time": run.kept_time}
    stands_for = (run.stands_for or key.scheduled_at) if run.own is None else None
    driver(conn).execute(details.MARK_RESET, run_arguments(new) | values | {"stands_for": stands_for})
    if first_omitted is None:
        repairs.prepare(conn, key, reason, consent)
    else:
        repairs.end(conn, key, reason)
        _repeat(conn, key, new, first_omitted)
    hand_over(conn, key, new)
    return new


def can_repair(conn: Connection, key: RunKey) -> bool:
    """Return whether the history and the successors of a workflow allow a repair."""
    try:
        _refuse_other_kind(conn, key)
        _input_number(conn, key, None)
        _refuse_second_run(conn, key, None, is_repair=True)
        _refuse_cancelled(conn, key)
    except ConflictError:
        return False
    return True


def _refuse_other_kind(conn: Connection, key: RunKey) -> None:
    """Raise ConflictError if the new run would execute another kind of task instead of the workflow."""
    of_job = (jobs.c.partition_id == key.partition, jobs.c.job_id == key.job_id)
    if (kind := conn.execute(select(jobs.c.task_kind).where(*of_job)).scalar_one()) != WORKFLOW:
        raise ConflictError(
            f"the job of workflow {key} now has a task of the kind {kind}",
            code="no_reset_point",
            fix="give the job its workflow again, or run the present task with `tocsin failure retry --start-over`",
        )


def _refuse_second_run(conn: Connection, key: RunKey, live: RunKey | None, *, is_repair: bool) -> None:
    """Raise ConflictError if another run of the workflow is live, or has done the work that a repair would do."""
    successor = lookup.newest_successor(conn, key)
    if successor != key and not is_repair:
        status = conn.execute(select(runs.c.status).where(run_condition(successor))).scalar()
        successor = key if status in FINAL else successor
    other = successor if successor != key else live
    if other not in (None, key):
        raise ConflictError(
            f"workflow {key} {'was already continued by' if other == successor else 'has the same ID as'} {other}",
            code="workflow_id_taken",
            fix=f"see {other}, and reset that run if it needs a repair",
        )


def _refuse_cancelled(conn: Connection, key: RunKey) -> None:
    """Raise ConflictError if the code has ended with a cancellation, which a repair would deliver again."""
    kinds = select(workflow_events.c.kind).where(table_key(workflow_events, key))
    if conn.execute(kinds.order_by(workflow_events.c.number.desc()).limit(1)).scalar() == Kind.CANCELLED:
        raise ConflictError(
            f"workflow {key} was cancelled and has cleaned up, so there is no failure to continue from",
            code="no_reset_point",
            fix="reset it to the number of the event `cancel` in its history, which does not undo its cleanup",
        )


def _input_number(conn: Connection, key: RunKey, number: int | None) -> int | None:
    """Return the number of the input to reset to; None for a repair. Raises ConflictError."""
    events = history(conn, key, (number or 1) - 1, limit=2)
    event = dict(events).get(number or 0)
    if number is None:
        if events or repairs.has_script(conn, key):
            return None
    elif event is not None and event.kind in (INPUTS | ENDINGS) - {Kind.STARTED}:
        return None if event.kind in ENDINGS and len(events) == 1 else number
    cause = (
        "the history is empty"
        if number is None
        else f"event {number} is {event.kind if event else 'unknown'}"
    )
    raise ConflictError(
        f"{cause}; a workflow can only be reset to an input or to its end",
        code="no_reset_point",
        fix="give the number of a signal, a fired timer or an ended activity, or omit it"
        if number
        else "start the workflow again",
    )


def _continue_detached(conn: Connection, old: RunKey) -> RunKey:
    now = database_now(conn)
    days.ensure(driver(conn), [days.day_of(now)])
    new = key_of(own_run(old, 0).job_id, now)
    parameters = key_parameters(old) | {"new_job": new.job_id, "new": now, "old": str(old)}
    version = conn.execute(text(creation.CONTINUE_DETACHED), parameters).scalar_one()
    manual.put_run_trigger(
        conn, new.job_id, now, fire_at=now, attempt=1, job_version=version, has_overlap_policy=False
    )
    return new


def _repeat(conn: Connection, old: RunKey, new: RunKey, first_omitted: int) -> None:
    """Give `new` the history before an input, and return the later signals and accepted updates to the old inbox."""
    conn.execute(
        _COPY, key_parameters(old) | {"new_job": new.job_id, "new": new.scheduled_at, "event": first_omitted}
    )
    omitted = [event for _, event in history(conn, old, first_omitted - 1)]
    refused = {
        event.data["id"] for event in omitted if event.kind is Kind.UPDATED and event.data.get("refused")
    }
    messages = [event for event in omitted if event.kind in MESSAGES] + discard_script(conn, old)
    for ending in (event for event in omitted if event.kind in ENDINGS):
        messages += [Event(kind=kind, at=ending.at, data=data) for kind, data in listed_in(ending.data)]
    messages = [event for event in messages if event.data.get("id") not in refused]
    deliver(conn, old, sorted(messages, key=lambda event: event.at))
    is_open: EventData = {"open": True} if omitted[0].kind in ENDINGS else {}
    data: EventData = {"from": str(old), "to": str(new), "event": first_omitted, **is_open}
    deliver(conn, new, [Event(kind=Kind.RESET, at=database_now(conn), data=data)])
