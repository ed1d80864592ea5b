"""Workflows over HTTP: start, signal, query, update, pause, cancel, reset and read.

A path identifies a workflow by its ID, which selects its newest run, or by the ID of a specific run.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Annotated, Any, Literal
from uuid import uuid4

from pydantic import Field, JsonValue
from sqlalchemy import Connection

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, own_run, parse_run_id, partition_of_name
from tocsin.model.duration import Document, Seconds, Whole
from tocsin.model.job import NAME_PATTERN, JobDocument, RetryPolicy
from tocsin.model.problems import parse_job
from tocsin.model.responses import Out, RunOut
from tocsin.store.runs import reading
from tocsin.store.shards.transactions import StaleReadError
from tocsin.store.workflows import lookup, messages, resets, starting
from tocsin.store.workflows.starting import IdPolicy, IfEnded, IfRunning
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin.workflows.history import Event, Kind
from tocsin.workflows.options import ActivityLimit
from tocsin_api.http.bodies import EmptyBody, ReasonBody
from tocsin_api.http.operation import KEY_PROBLEMS, Operation
from tocsin_api.http.pagination import Limit
from tocsin_api.http.query import MAX_INTEGER, Digits, Query, WaitQuery
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, encode, serialize
from tocsin_api.routes.job_checks import check_task
from tocsin_api.routes.runs import run_response, run_view


class MessageBody(Document):
    """Signal, query or update."""

    name: str = Field(min_length=1, max_length=255, description="Name of the handler function.")
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )


class UpdateBody(MessageBody):
    """Update."""

    id: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9][A-Za-z0-9_.:-]{0,127}$",
        description="ID of the answer; generated if omitted. A workflow executes only the first update with an ID.",
    )


class StartBody(Document):
    """Workflow to start."""

    workflow: str = Field(
        min_length=1, max_length=255, description="`module.function`.", examples=["shop.orders.pay"]
    )
    id: str | None = Field(
        None,
        pattern=NAME_PATTERN,
        description="Workflow ID, unique in the namespace; generated if omitted.",
        examples=["order-7"],
    )
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )
    if_running: IfRunning = Field(
        "fail",
        description="If a workflow with this ID is running: `fail`, `use` it, or `terminate` it and start a new one.",
    )
    if_ended: IfEnded = Field(
        "start",
        description="If a workflow with this ID has ended: `start` a new one, only if it `failed`, or `refuse`.",
    )
    signal: MessageBody | None = Field(
        None,
        description="Signal to send with the start. With `ifRunning: use`, the running workflow receives it.",
    )
    update: UpdateBody | None = Field(
        None, description="Update to send with the start; `answerId` identifies its answer."
    )
    owner: str = Field(
        "default", min_length=1, max_length=128, description="Contact or team responsible for the workflow."
    )
    labels: dict[str, str] = Field(default_factory=dict, max_length=32, description="Labels for filtering.")
    tier: Literal["critical", "default", "batch"] = Field("default", description="Priority class.")
    pool: str | None = Field(None, description="Worker pool that executes the workflow.")
    timeout_sec: Seconds | None = Field(
        None,
        description="Time limit of the whole workflow, including all attempts and waiting; it then fails.",
    )
    retry_policy: RetryPolicy | None = Field(
        None,
        description="With `maxAttempts`, a failed workflow is started again with the same arguments.",
    )
    concurrency: ActivityLimit | None = Field(
        None,
        description="Limit under which it counts from its start to its end. Without a `key`, all runs of the "
        "function share it, also children.",
    )


class ResetBody(Document):
    """Event to reset a workflow to."""

    event: Whole | None = Field(
        None,
        ge=2,
        le=MAX_INTEGER,
        description="Number of an input in the history. The workflow continues from the state before this input. "
        "Default: after its failure, without repeating finished work; "
        "the number of the event that ended the workflow means the same.",
    )
    reason: str | None = Field(None, max_length=500, description="Free-text reason.")


class HistoryQuery(Query):
    """Page of a workflow's history."""

    after: Annotated[int, Digits] = Field(
        0, ge=0, le=MAX_INTEGER, description="Return events after this number."
    )
    limit: Limit


class StartedOut(RunOut):
    """Run of a workflow that was started, or was already running."""

    answer_id: str | None = Field(
        None,
        description="ID of the answer to the update sent with the start: GET /workflows/{runId}/answers/{answerId}.",
    )


class HistoryEvent(Out):
    """Event of a workflow's history. The content of `data` depends on the kind."""

    number: int
    kind: str
    at: datetime
    data: dict[str, Any]
    run_id: str | None = Field(None, description="Run of the activity or child workflow, if it has one.")


class HistoryPage(Out):
    """Events in chronological order. There may be more if the page has as many events as the limit."""

    items: list[HistoryEvent]


class AskedOut(Out):
    """ID under which the answer will be available."""

    answer_id: str
    run_id: str


class ReplyOut(Out):
    """Answer to a query or update. `come` is false until it is available; a rejected update has an `error`."""

    come: bool
    result: Any = None
    error: str | None = None


_KINDS_WITH_RUN = (Kind.ACTIVITY_WANTED, Kind.CHILD_WANTED)


def start(call: Call) -> ApiResponse:
    """POST /workflows"""
    body: StartBody = call.body
    name = body.id or f"{body.workflow.rpartition('.')[2]}-{uuid4().hex[:12]}"
    document = _document(body, name)
    check_task(call, document)
    namespace = call.namespace
    id_policy = IdPolicy(if_running=body.if_running, if_ended=body.if_ended)

    def work(conn: Connection) -> ApiResponse:
        key, is_new = starting.start(conn, document, namespace, id_policy, call.retention)
        answer_id = _send_first_messages(conn, key, body, is_new)
        fields = {} if answer_id is None else {"answer_id": answer_id}
        run = run_view(call.read_run(conn, key), StartedOut, **fields)
        return as_json(run, 201 if is_new else 200, {"location": f"/v1/workflows/{key}"})

    return call.idempotent(partition_of_name(namespace, name), work, bound=True)


def _send_first_messages(conn: Connection, key: RunKey, body: StartBody, is_new: bool) -> str | None:
    """Send the signal and the update of a start request; return the ID of the update's answer."""
    try:
        if body.signal is not None:
            signal = body.signal
            messages.signal(conn, key, signal.name, list(signal.args), signal.kwargs, with_start=is_new)
        if body.update is None:
            return None
        update = body.update
        return messages.ask(conn, key, "update", update.name, list(update.args), update.kwargs, update.id)
    except ConflictError:
        if is_new:
            raise
        raise StaleReadError from None  # the running workflow has just ended: retry, which starts a new one


def _document(body: StartBody, name: str) -> JobDocument:
    task = {"name": body.workflow, "args": list(body.args), "kwargs": body.kwargs}
    optional: dict[str, Any] = {"pool": body.pool} if body.pool else {}
    if body.timeout_sec is not None:
        optional["timeoutSec"] = body.timeout_sec
    if body.retry_policy is not None:
        optional["retryPolicy"] = body.retry_policy.model_dump(mode="json", exclude_unset=True)
    if (limit := body.concurrency) is not None:
        optional["concurrency"] = {"key": f" {body.workflow}"} | limit.model_dump(exclude_none=True)
    return parse_job(
        {
            "name": name,
            "owner": body.owner,
            "labels": body.labels,
            "tier": body.tier,
            "task": {"workflow": task},
            **optional,
        }
    )


def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}"""
    return at_run(call, lambda conn, key: run_response(call.read_run(conn, key)), call.transaction)


def history(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/history"""
    query = call.query_as(HistoryQuery)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        items = [
            serialize(HistoryEvent, event, number=number, run_id=_run_of(key, event))
            for number, event in messages.history(conn, key, query.after, query.limit)
        ]
        return as_json(serialize(HistoryPage, items=items))

    return at_run(call, work, call.transaction)


def _run_of(key: RunKey, event: Event) -> str | None:
    if event.kind not in _KINDS_WITH_RUN:
        return None
    return str(event.data["runId"] if event.data.get("reused") else own_run(key, event.seq))


def signal(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/signal"""
    body: MessageBody = call.body
    return _change(
        call, lambda conn, key: messages.signal(conn, key, body.name, list(body.args), body.kwargs)
    )


def query(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/query"""
    return _ask(call, "query")


def update(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/update"""
    return _ask(call, "update")


def _ask(call: Call, kind: Literal["query", "update"]) -> ApiResponse:
    body: MessageBody = call.body

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        update_id = body.id if isinstance(body, UpdateBody) else None
        answer_id = messages.ask(conn, key, kind, body.name, list(body.args), body.kwargs, update_id)
        headers = {"location": f"/v1/workflows/{key}/answers/{answer_id}"}
        return as_json(serialize(AskedOut, answer_id=answer_id, run_id=str(key)), 202, headers)

    return at_run(call, work, call.idempotent)


def reply(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/answers/{answerId}"""

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        answer = messages.reply(conn, key, call.path["answer_id"])
        body = serialize(ReplyOut, come=answer.is_complete, result=answer.result, error=answer.error)
        awaited = AwaitedEvent(key=answer.key, answer=call.path["answer_id"])
        return ApiResponse(body=encode(body), final=answer.is_complete, awaited=awaited)

    return at_run(call, work, call.transaction)


def cancel(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/cancel"""
    return _change(call, lambda conn, key: messages.cancel(conn, key, call.body.reason))


def terminate(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/terminate"""
    return _change(call, lambda conn, key: messages.terminate(conn, key, call.body.reason))


def pause(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/pause"""
    return _change(call, lambda conn, key: messages.pause(conn, key, call.body.reason))


def resume(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/resume"""
    return _change(call, messages.resume)


def _change(call: Call, change: Callable[[Connection, RunKey], None]) -> ApiResponse:
    def work(conn: Connection, key: RunKey) -> ApiResponse:
        change(conn, key)
        return _accepted(conn, call, key)

    return at_run(call, work, call.idempotent)


def reset(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/reset"""
    body: ResetBody = call.body
    return at_run(
        call,
        lambda conn, key: _accepted(conn, call, resets.reset(conn, key, body.event, body.reason)),
        call.idempotent,
    )


def _accepted(conn: Connection, call: Call, key: RunKey) -> ApiResponse:
    return as_json(run_view(call.read_run(conn, key)), 202, {"location": f"/v1/workflows/{key}"})


def at_run(
    call: Call,
    work: Callable[[Connection, RunKey], ApiResponse],
    transaction: Callable[[int, Callable[[Connection], ApiResponse]], ApiResponse],
) -> ApiResponse:
    """Call `work` with the run that the path identifies. Raises ApiError `not_found`."""
    name, namespace = call.path["workflow_id"], call.namespace

    def resolve_and_work(conn: Connection) -> ApiResponse:
        try:
            key = lookup.run_of(conn, name, namespace)
        except NotFoundError:
            if run_key := parse_run_id(name):
                # Raises GoneError after the retention period.
                reading.kind(conn, run_key, namespace, call.retention)
            fix = "GET /workflows lists the workflows"
            raise ApiError("not_found", f"workflow {name[:80]} not found", fix=fix) from None
        return work(conn, key)

    return transaction(lookup.partition_of(name, namespace), resolve_and_work)


OPERATIONS = (
    Operation(
        "startWorkflow", "POST", "/workflows", start, "Start a workflow", tag="workflows", status=201,
        alternate_status=200, request=StartBody, response=StartedOut,
        problems=("workflow_id_taken", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "getWorkflow", "GET", "/workflows/{workflow_id}", read, "Get the run of a workflow with its result",
        tag="workflows", query=WaitQuery, response=RunOut, problems=("not_found", "gone"), waits=True,
    ),
    Operation(
        "getWorkflowHistory", "GET", "/workflows/{workflow_id}/history", history, "Get the history of a workflow",
        tag="workflows", query=HistoryQuery, response=HistoryPage, problems=("not_found", "gone"),
    ),
    Operation(
        "signalWorkflow", "POST", "/workflows/{workflow_id}/signal", signal, "Send a signal to a workflow",
        tag="workflows", status=202, request=MessageBody, response=RunOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "cancelWorkflow", "POST", "/workflows/{workflow_id}/cancel", cancel,
        "Request cancellation of a workflow; its code may clean up first", tag="workflows", status=202,
        request=ReasonBody, response=RunOut, problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",), idempotent=True,
    ),
    Operation(
        "terminateWorkflow", "POST", "/workflows/{workflow_id}/terminate", terminate,
        "Terminate a workflow immediately", tag="workflows", status=202, request=ReasonBody, response=RunOut,
        problems=("not_found", "gone", "run_final", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "pauseWorkflow", "POST", "/workflows/{workflow_id}/pause", pause, "Pause a workflow", tag="workflows",
        status=202, request=ReasonBody, response=RunOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "resumeWorkflow", "POST", "/workflows/{workflow_id}/resume", resume, "Resume a paused workflow",
        tag="workflows", status=202, request=EmptyBody, response=RunOut,
        problems=("not_found", "gone", "workflow_not_paused", *KEY_PROBLEMS), headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "resetWorkflow", "POST", "/workflows/{workflow_id}/reset", reset,
        "Continue a workflow in a new run, after its failure or from an event of its history", tag="workflows",
        status=202, request=ResetBody, response=RunOut,
        problems=("not_found", "gone", "no_reset_point", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("Location",), idempotent=True,
    ),
    Operation(
        "queryWorkflow", "POST", "/workflows/{workflow_id}/query", query, "Query the state of a workflow",
        tag="workflows", status=202, request=MessageBody, response=AskedOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "updateWorkflow", "POST", "/workflows/{workflow_id}/update", update, "Send an update to a workflow",
        tag="workflows", status=202, request=UpdateBody, response=AskedOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS), headers=("Location",), idempotent=True,
    ),
    Operation(
        "getWorkflowAnswer", "GET", "/workflows/{workflow_id}/answers/{answer_id}", reply,
        "Get the answer to a query or an update", tag="workflows", query=WaitQuery, response=ReplyOut,
        problems=("not_found", "gone", "workflow_ended"), waits=True,
    ),
)  # fmt: skip
