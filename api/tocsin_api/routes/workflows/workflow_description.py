"""Description of a workflow over HTTP."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from pydantic import Field
from sqlalchemy import Connection

from tocsin.ids import RunKey, run_id
from tocsin.model.responses import Out
from tocsin.model.status import RunStatus
from tocsin.store.run_sql.stuck import ServedQueues
from tocsin.store.workflows import description, failure_origin, waits
from tocsin.store.workflows.description import MAX_MESSAGES, MAX_PENDING, MessageState
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.workflows.workflow_actions import at_run
from tocsin_api.routes.workflows.workflow_list import PROBLEM, WAITS_FOR, WAKES_AT, wait_fields


class PendingOut(Out):
    """Activity or child workflow that has not ended."""

    run_id: str
    kind: str = Field(description="`activity`, `workflow` for a child, or the kind of another task.")
    name: str
    status: RunStatus
    reason: str | None
    created_at: datetime
    failures: int = Field(description="Number of attempts that have failed.")
    max_attempts: int | None
    error: str | None = Field(description="Error of the last failed attempt, or why no worker executes it.")
    traceback: str | dict[str, str] | None = Field(
        description="Traceback of `error`; an object if it is encrypted."
    )
    next_attempt_at: datetime | None
    heartbeat_at: datetime | None = Field(
        description="Time of the last heartbeat of an activity; up to 10 seconds behind."
    )
    heartbeat_details: Any = Field(description="Details of the last heartbeat that had any.")


class OriginOut(Out):
    """Activity or innermost child whose exception has failed the workflow."""

    run_id: str
    name: str
    traceback: str | dict[str, str] | None = Field(description="An object if it is encrypted.")
    reset_event: int | None = Field(
        description="Set if it has one attempt, so that a repair does not repeat it: the event of a reset that does."
    )


class FrameOut(Out):
    """Line of a workflow's code."""

    place: str = Field(description="File, line and function: `shop/orders.py:31 in pay`.")
    source: str = Field(description="Text of the line; empty if workers have a codec.")


class MessageOut(Out):  # type: ignore[no-redef]  # mypy's plugin adds its own `kwargs`
    """Signal or update that was sent to the workflow."""

    kind: str = Field(description="`signal` or `update`.")
    name: str
    at: datetime
    args: list[Any]
    kwargs: dict[str, Any]
    state: MessageState = Field(
        description="`unread` until a worker has read it; `unhandled` while the code has no handler of this name."
    )
    error: str | None


class DescriptionOut(Out):  # type: ignore[no-redef]  # mypy's plugin adds its own `kwargs`
    """Call, relatives and state of a workflow. Stacks and handlers are those at the end of its last workflow task."""

    workflow_id: str
    run_id: str
    workflow: str
    args: list[Any]
    kwargs: dict[str, Any]
    context: dict[str, str] = Field(description="Context of its start; a child has that of its parent.")
    labels: dict[str, str]
    pool: str
    release: str | None = Field(
        description="Release whose workers execute it; null for any worker of the pool."
    )
    events: int = Field(description="Number of the last event of its history.")
    parent_id: str | None
    parent_run_id: str | None
    awaited: bool = Field(description="Whether its parent awaits it; then only the parent can be reset.")
    previous_run_id: str | None = Field(description="Run that this one continues or repeats.")
    next_run_id: str | None = Field(description="Newest run that continues or repeats this one.")
    paused: bool
    terminated: bool = Field(description="Whether it was cancelled without the cleanup of its code.")
    waits_for: str | None = Field(description=WAITS_FOR)
    wakes_at: datetime | None = Field(description=WAKES_AT)
    problem: str | None = Field(description=PROBLEM)
    origin: OriginOut | None
    pending: list[PendingOut] = Field(
        description=f"At most {MAX_PENDING}, those with the most attempts first."
    )
    pending_count: int
    stacks: list[list[FrameOut]] = Field(description="Lines in which its tasks wait, the outermost first.")
    signals: list[str]
    queries: list[str]
    updates: list[str]
    messages: list[MessageOut] = Field(description=f"The last {MAX_MESSAGES}, oldest first.")


def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/description"""
    served = waits.served_queues(call.settings.shards)
    return at_run(call, lambda conn, key: as_json(_view(conn, key, served, call.is_brief)), call.transaction)


def _view(conn: Connection, key: RunKey, served: ServedQueues, is_brief: bool) -> Json:
    workflow = description.describe(conn, key, served, is_brief=is_brief)
    call = workflow.call
    wait = workflow.wait
    state = workflow.wait_state
    relatives = {
        "parent_run_id": workflow.parent,
        "previous_run_id": workflow.predecessor,
        "next_run_id": workflow.successor,
    }
    pending = [
        serialize(PendingOut, row, run_id=run_id(row.job_id, row.scheduled_at), kind=row.task_kind)
        for row in (wait.pending if wait else ())
    ]
    origin = None if wait else failure_origin.find(conn, key)
    stacks = [
        [serialize(FrameOut, place=place, source=source) for place, source in stack]
        for stack in state.get("stacks", ())
    ]
    return serialize(
        DescriptionOut,
        workflow,
        run_id=str(key),
        workflow=call.get("name", ""),
        args=call.get("args", []),
        kwargs=call.get("kwargs", {}),
        awaited=workflow.is_awaited,
        context=call.get("context", {}),
        pending=pending,
        pending_count=wait.pending_count if wait else 0,
        stacks=stacks,
        origin=origin and serialize(OriginOut, origin),
        terminated=workflow.is_terminated,
        messages=[serialize(MessageOut, message) for message in workflow.messages],
        **wait_fields(wait),
        **{name: relative and str(relative) for name, relative in relatives.items()},
        **{name: state.get(name, []) for name in ("signals", "queries", "updates")},
    )


OPERATIONS = (
    Operation(
        "describeWorkflow",
        "GET",
        "/workflows/{workflow_id}/description",
        read,
        "Get the input of a workflow, and what it waits for",
        tag="workflows",
        response=DescriptionOut,
        problems=("not_found", "gone"),
    ),
)
