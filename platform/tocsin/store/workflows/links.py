"""Links: children with an ID of the team, which may belong to another shard than their parent.

The workflow itself is started as a client starts it, in the partition of its ID. Its parent gets an ordinary child
run, the *link*, which executes no code. Each claim of the link calls `follow` in the workflow's shard: that starts or
finds the workflow, passes the link's messages on, and returns the outcome, with which the link ends. A row in
`workflow_links` makes a repeated call find the same workflow, and lets a node wake the link (`link_wakeups`).

A repair of the parent asks the link to stop its workflow, as it stops any other child. If the parent requests the
child again, a new run of the link, with the same lineage, continues the workflow.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select

from tocsin.errors import ConflictError
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.status import FINAL, RunStatus
from tocsin.store.jobs import workflow_id_locks
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import runs, workflow_inbox
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions.details import WATCH_END
from tocsin.store.workflows import lookup, messages, repairs, resets, sql, starting
from tocsin.store.workflows.consent import Consent
from tocsin.store.workflows.hand_over import deliver, discard_script, hand_over
from tocsin.store.workflows.lookup import LINK
from tocsin.store.workflows.workflow_tasks import outcome_of
from tocsin.workflows.history.events import STOPPED, Event, Kind
from tocsin.workflows.requests.start_request import StartBody, job_of

_OF_RUN = "r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(at)s"
# Index: the primary keys.
_LINK = f"""
SELECT w.lineage, w.linked_job, w.linked_at, r.tier, r.finished_at, j.owner, j.labels, j.pool,
       r.own #>> '{{task,workflow,name}}' AS name,
       (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'job')::uuid AS parent_job,
       (coalesce(r.own -> 'of', r.own -> 'parent') ->> 'at')::timestamptz AS parent_at
FROM runs r JOIN jobs j USING (partition_id, job_id) JOIN workflows w USING (partition_id, job_id, scheduled_at)
WHERE {_OF_RUN}
"""
_SET_WORKFLOW = (
    f"UPDATE workflows r SET linked_job = %(linked_job)s, linked_at = %(linked_at)s WHERE {_OF_RUN}"
)
_FIND = "SELECT * FROM workflow_links WHERE partition_id = %(partition)s AND lineage = %(lineage)s"
_PUT = """
INSERT INTO workflow_links (partition_id, lineage, job_id, scheduled_at, link_job, link_at, parent_run, parent_id)
VALUES (%(partition)s, %(lineage)s, %(job)s, %(at)s, %(link_job)s, %(link_at)s, %(parent_run)s, %(parent_id)s)
ON CONFLICT (partition_id, lineage) DO UPDATE SET job_id = excluded.job_id, scheduled_at = excluded.scheduled_at,
    link_job = excluded.link_job, link_at = excluded.link_at, parent_run = excluded.parent_run,
    parent_id = excluded.parent_id, is_due = false
"""
_OUTCOME = f"""
SELECT r.status, r.reason, r.error, coalesce(r.output, o.content), coalesce(r.output_type, o.content_type),
       CASE WHEN r.status = 'failed' THEN ({sql.cause_of("r")}) END AS cause
FROM runs r LEFT JOIN run_outputs o USING (partition_id, job_id, scheduled_at, attempt) WHERE {_OF_RUN}
"""
# Index: workflow_links_run.
_STARTER = """
SELECT link_job, link_at FROM workflow_links
WHERE job_id = %(job)s AND scheduled_at = %(at)s AND parent_run IS NOT NULL
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """Run of a link. `inherited` has the fields of a start that its parent passes on."""

    key: RunKey
    lineage: UUID
    namespace: str
    parent: RunKey
    workflow: RunKey | None  # once it is started
    inherited: dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """Start of a link's workflow, and the unread items of the link."""

    start: StartBody
    origin: str  # see `workflows/engine/identity`
    parent_id: str
    on_parent_end: str
    inbox: Sequence[Event]

    @property
    def cancellations(self) -> list[Event]:
        """Requests to cancel, by the parent's end or by a client."""
        return [event for event in self.inbox if event.kind is Kind.CANCEL]

    @property
    def consent(self) -> Consent:
        """Work that the repairs of the parent may repeat."""
        items: list[Any] = [event.data for event in self.inbox if event.kind in (Kind.CANCEL, Kind.REPAIR)]
        return Consent.from_documents([item for item in items if "failed" in item])


@dataclass(frozen=True, slots=True)
class Progress:
    """State of a link's workflow. `end` is the kind and the data of the link's last event, if it has ended."""

    workflow: RunKey | None
    end: tuple[Kind, dict[str, Any]] | None = None


class IdTakenError(ConflictError):
    """Start that the rules of its ID refuse. `starter` is the link that has started the live workflow of the ID."""

    def __init__(self, error: ConflictError, starter: RunKey | None) -> None:
        super().__init__(str(error), code=error.code, fix=error.fix)
        self.starter = starter


def read(conn: Connection, key: RunKey, namespace: str) -> Link:
    """Return a link that exists."""
    row = conn.exec_driver_sql(_LINK, run_arguments(key)).one()
    # Labels of tocsin itself would make the workflow a member of a set of job files.
    labels = {name: value for name, value in row.labels.items() if not name.startswith("tocsin.")}
    return Link(
        key=key,
        lineage=row.lineage,
        namespace=namespace,
        parent=key_of(row.parent_job, row.parent_at),
        workflow=lookup.linked_run(row),
        inherited={"tier": row.tier, "owner": row.owner, "pool": row.pool, "labels": labels},
    )


def set_workflow(conn: Connection, link: RunKey, workflow: RunKey) -> None:
    """Store the run that a link stands for, which lists and requests then use instead of the link."""
    linked = {"linked_job": workflow.job_id, "linked_at": workflow.scheduled_at}
    conn.exec_driver_sql(_SET_WORKFLOW, run_arguments(link) | linked)


def has_started(conn: Connection, child: RunKey) -> bool | None:
    """Return whether a child has its ID; None while its link has not tried to start it."""
    row = conn.exec_driver_sql(_LINK, run_arguments(child)).one()
    if row.name != LINK or row.linked_job is not None:
        return True
    return None if row.finished_at is None else False


def is_cancelled(conn: Connection, link: RunKey) -> bool:
    """Return whether a link has a cancellation that it has not passed on yet."""
    items = select(workflow_inbox.c.item).where(messages.table_key(workflow_inbox, link))
    return conn.execute(items.where(workflow_inbox.c.kind == Kind.CANCEL.value)).first() is not None


def follow(conn: Connection, link: Link, request: Request) -> Progress:
    """Start or find the workflow of a link, and pass the link's items on. Raises IdTakenError, InvalidError."""
    workflow_id = str(request.start.id)
    workflow_id_locks.lock_name(conn, link.namespace, workflow_id)
    partition = partition_of_name(link.namespace, workflow_id)
    row = conn.exec_driver_sql(_FIND, {"partition": partition, "lineage": link.lineage}).first()
    if (row is None and request.cancellations) or (row and row.link_at > link.key.scheduled_at):
        return Progress(
            None, (Kind.CANCELLED, {"error": f"workflow {workflow_id} was cancelled before its start"})
        )
    if row is None:
        workflow, is_starter = _start(conn, link, request)
    else:
        workflow = lookup.newest_successor(conn, key_of(row.job_id, row.scheduled_at))
        is_starter = bool(row.parent_run)
        if row.link_at < link.key.scheduled_at:
            workflow, is_starter = _repair(conn, link, request, workflow, is_starter)
    is_given_up = _pass_on(conn, workflow, request, is_starter)
    # Locks the workflow, so that its end either is read below or finds the row.
    is_live = conn.exec_driver_sql(WATCH_END, run_arguments(workflow)).first() is not None
    fields = {"lineage": link.lineage, "link_job": link.key.job_id, "link_at": link.key.scheduled_at}
    parent = {"parent_run": str(link.parent), "parent_id": request.parent_id}
    conn.exec_driver_sql(
        _PUT, run_arguments(workflow) | fields | (parent if is_starter else dict.fromkeys(parent))
    )
    if is_given_up:
        return Progress(
            workflow, (Kind.CANCELLED, {"error": f"its parent no longer waits for workflow {workflow_id}"})
        )
    if not is_live and lookup.newest_successor(conn, workflow) != workflow:  # it was reset meanwhile
        return follow(conn, link, replace(request, inbox=()))
    return Progress(workflow, None if is_live else _end(conn, workflow, workflow_id))


def _start(conn: Connection, link: Link, request: Request) -> tuple[RunKey, bool]:
    """Return the workflow's run, and whether it is a new one."""
    start = request.start
    name = str(request.start.id)
    policy = starting.IdPolicy(
        if_running=start.if_running, if_ended=start.if_ended, request_key=request.origin
    )
    delay = timedelta(seconds=start.delay_sec)
    try:
        key, running_function = starting.start(conn, job_of(start, name), link.namespace, policy, delay)
    except ConflictError as error:
        holder = lookup.named_run(conn, name, link.namespace)
        row = holder and conn.exec_driver_sql(_STARTER, run_arguments(holder)).first()
        raise IdTakenError(error, key_of(*row) if row else None) from None
    return key, running_function is None


def _repair(
    conn: Connection, link: Link, request: Request, workflow: RunKey, is_starter: bool
) -> tuple[RunKey, bool]:
    """Return the run that continues the workflow of the link's earlier run, and whether the link has started it."""
    status = conn.scalar(select(runs.c.status).where(run_condition(workflow)))
    is_finished = status == RunStatus.SUCCEEDED and not (
        is_starter and str(workflow) in request.consent.failed
    )
    if is_finished or (status not in (None, *FINAL) and not is_starter):
        return workflow, is_starter
    if request.start.if_ended != "start" and (other := _later_success(conn, link, request, workflow)):
        return other, False
    if is_starter and status is not None:
        with suppress(ConflictError):
            return resets.reset(
                conn, workflow, None, "its parent was reset", by_parent=True, consent=request.consent
            ), True
    if status == RunStatus.SUCCEEDED:
        return workflow, is_starter
    if not is_starter:
        return _start(conn, link, request)
    # The workflow has no history, or another one has its ID.
    messages.lift_time_limit(conn)
    repairs.end(conn, workflow, "its parent was reset")
    start = request.start.model_copy(update={"if_ended": "start"})
    successor, is_new = _start(conn, link, replace(request, start=start))
    if is_new:
        deliver(conn, workflow, discard_script(conn, workflow))
        hand_over(conn, workflow, successor)
    return successor, is_new


def _later_success(conn: Connection, link: Link, request: Request, workflow: RunKey) -> RunKey | None:
    """Return another run that has succeeded under the workflow's ID since."""
    newest = lookup.named_run(conn, str(request.start.id), link.namespace)
    if newest is None or newest == workflow:
        return None
    return (
        newest
        if conn.scalar(select(runs.c.status).where(run_condition(newest))) == RunStatus.SUCCEEDED
        else None
    )


def _pass_on(conn: Connection, workflow: RunKey, request: Request, is_starter: bool) -> bool:
    """Send the link's messages and cancellations to its workflow; return whether the parent has stopped waiting."""
    is_given_up = False
    for event in request.inbox:
        with suppress(ConflictError):  # the workflow has ended
            if event.kind in (Kind.SIGNAL, Kind.UPDATE, Kind.QUERY):
                messages.send(conn, workflow, event.kind, event.item, event.data)
            elif event.kind is Kind.CANCEL and event.item == sql.REPAIR_ITEM:
                is_given_up = True
                messages.lift_time_limit(conn)
                if is_starter and repairs.lock(conn, workflow) not in (None, *FINAL):
                    repairs.prepare(conn, workflow, "its parent was reset", request.consent)
            elif event.kind is Kind.CANCEL and event.item != "parent":
                messages.cancel(conn, workflow, None, event)
            elif event.kind is Kind.CANCEL:
                waits = event.data["reason"] == STOPPED
                is_given_up |= not (waits and is_starter)
                if is_starter and (waits or request.on_parent_end == "cancel"):
                    messages.cancel(conn, workflow, event.data["reason"], event)
                elif is_starter:
                    messages.terminate(conn, workflow, event.data["reason"])
    return is_given_up


def _end(conn: Connection, workflow: RunKey, workflow_id: str) -> tuple[Kind, dict[str, Any]]:
    """Return the last event of a link whose workflow has ended."""
    row = conn.exec_driver_sql(Days.of_keys([workflow]).bind(_OUTCOME), run_arguments(workflow)).first()
    if row is None:
        return Kind.FAILED, {"error": f"workflow {workflow_id} is past its retention", "permanent": True}
    outcome = outcome_of(*row[:-1])
    if row.status == RunStatus.SUCCEEDED:
        return Kind.SUCCEEDED, outcome
    if row.status == RunStatus.FAILED:
        return Kind.FAILED, outcome | (row.cause or {})
    return Kind.CANCELLED, {"error": f"workflow {workflow_id}: {outcome['error']}"}
