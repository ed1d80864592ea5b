"""Workflows over HTTP: start, signal, query, update, pause, cancel, reset and read.

A path identifies a workflow by its ID, which selects its newest run, or by the ID of a specific run.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Annotated, Any, Literal
from uuid import uuid4

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import ConflictError, NotFoundError, Problem
from tocsin.ids import RunKey, own_run, parse_run_id, partition_of_name
from tocsin.model.job import JobDocument
from tocsin.model.responses import Out, RunOut
from tocsin.model.status import Reason, RunOrigin, RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.group_commit import writes
from tocsin.store.jobs import Job
from tocsin.store.runs import reading
from tocsin.store.runs.manual import key_of
from tocsin.store.shards.transactions import StaleReadError
from tocsin.store.workflows import lookup, messages, retries, starting
from tocsin.store.workflows.starting import IdPolicy
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin.workflows.engine.identity import first_run_of
from tocsin.workflows.history.events import MAX_STORED_NAMES, Event, Kind
from tocsin.workflows.requests.start_advice import other_function, unused_id_rules
from tocsin.workflows.requests.start_request import MessageBody, StartBody, UpdateBody, job_of
from tocsin_api.http.bodies import EmptyBody, ReasonBody
from tocsin_api.http.items import ItemsBody, ItemsOut, handle_items
from tocsin_api.http.pagination import Limit
from tocsin_api.http.query import MAX_INTEGER, Digits, Query, WaitQuery
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation, stored_form
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, encode, serialize
from tocsin_api.routes.job_checks import check_task
from tocsin_api.routes.quotas import check_payload
from tocsin_api.routes.runs import run_response, run_view, wait_after_change, with_end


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


class ReplyOut(Out):
    """Answer to a query or update. `come` is false until it is available; a rejected update has an `error`."""

    come: bool
    result: Any = None
    error: str | None = None


class AskedOut(Out):
    """ID under which the answer will be available."""

    answer_id: str
    run_id: str
    answer: ReplyOut | None = Field(None, description="State of the answer after `waitSec`.")


_KINDS_WITH_RUN = (Kind.ACTIVITY_WANTED, Kind.CHILD_WANTED)


async def start(call: Call) -> ApiResponse:
    """POST /workflows"""
    body: StartBody = call.body
    # A repeated request must get the same ID, which determines the partition that has its stored response.
    suffix = call.key.scope[-12:] if call.key else uuid4().hex[:12]
    name = body.id or f"{body.workflow.rpartition('.')[2]}-{suffix}"
    namespace = call.namespace

    def checked_document() -> JobDocument:
        document = job_of(body, name)
        check_task(call, document)
        if first_messages := [message for message in (body.signal, body.update) if message]:
            check_payload(call, document, first_messages)
        return document

    document, delay = await call.runtime.compute(checked_document), timedelta(seconds=body.delay_sec)
    request_key = call.key.scope if call.key else None
    id_policy = IdPolicy(if_running=body.if_running, if_ended=body.if_ended, request_key=request_key)

    def started(run: reading.Run, status: int = 201, **fields: Any) -> ApiResponse:
        if warnings := unused_id_rules(body.id, body.if_running, body.if_ended):
            fields["warnings"] = warnings
        return as_json(run_view(run, StartedOut, **fields), status, {"location": f"/v1/workflows/{run.key}"})

    def first_start(job: Job) -> ApiResponse:
        run = reading.just_started(key_of(job.job_id, job.created_at), name, body.tier, WORKFLOW, delay)
        if body.concurrency and not delay:
            run.row.reason, run = Reason.LIMIT.value, replace(run, next_attempt_at=None)
        return started(run)

    def work(conn: Connection) -> ApiResponse:
        key, running_function = starting.start(conn, document, namespace, id_policy, delay)
        is_new = running_function is None
        answer_id = _send_first_messages(conn, key, body, is_new)
        fields: dict[str, Any] = {} if answer_id is None else {"answer_id": answer_id}
        if running_function and (warnings := other_function(body.workflow, running_function)):
            fields["warnings"] = warnings
        return started(call.read_run(conn, key), 201 if is_new else 200, **fields)

    response = None
    if not (body.signal or body.update):
        start_key = id_policy.start_key(namespace, name)
        response = await call.create(document, first_start, starts=True, delay=delay, start_key=start_key)
    if response is None:
        partition = partition_of_name(namespace, name)
        response = await call.runtime.in_thread(lambda: call.idempotent(partition, work, bound=True))
    return await with_end(call, response)


async def start_many(call: Call) -> ApiResponse:
    """POST /workflows/batch"""
    return await handle_items(call, _START, queue_of=_limit_key)


def _limit_key(item: Any) -> str | None:
    """Return the key of the concurrency limit of a start that is not validated yet."""
    limit = item.get("concurrency") if isinstance(item, dict) else None
    return str(limit.get("key") or item.get("workflow")) if isinstance(limit, dict) else None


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


async def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}"""
    if run := await _find(call):
        return run_response(run)
    return await call.runtime.in_thread(
        lambda: at_run(call, lambda conn, key: run_response(call.read_run(conn, key)), call.transaction)
    )


async def _find(call: Call) -> reading.Run | None:
    """Return the workflow if the path has the ID of its run, and a shared statement finds it.

    Children are left to `at_run`, because a child may be a link.
    """
    key = parse_run_id(call.path["workflow_id"])
    run = key and await call.find_run(key)
    return run if run and run.row.task_kind == WORKFLOW and run.row.origin != RunOrigin.WORKFLOW else None


def history(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/history"""
    query = call.query_as(HistoryQuery)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        items = [
            serialize(HistoryEvent, event, number=number, run_id=_run_of(key, event))
            for number, event in messages.history(conn, key, query.after, query.limit, is_brief=call.is_brief)
        ]
        return as_json(serialize(HistoryPage, items=items))

    return at_run(call, work, call.transaction)


def _run_of(key: RunKey, event: Event) -> str | None:
    if event.kind not in _KINDS_WITH_RUN:
        return None
    return str(first_run_of(event.data) if event.data.get("reused") else own_run(key, event.seq))


async def signal(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/signal"""
    body: MessageBody = call.body
    arguments = list(body.args)

    def accepted(run: reading.Run, now: datetime) -> ApiResponse:
        is_held = run.row.reason in (Reason.PAUSED, Reason.LIMIT)
        is_woken = run.row.status == RunStatus.SCHEDULED and run.row.attempt > 0 and not is_held
        return _accepted_run(
            replace(run, next_attempt_at=now) if is_woken else run, _unknown_signal(run, body.name)
        )

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        messages.signal(conn, key, body.name, arguments, body.kwargs)
        run = call.read_run(conn, key)
        return _accepted_run(run, _unknown_signal(run, body.name))

    data = {"name": body.name, "args": arguments, "kwargs": body.kwargs}
    return await _send(call, Kind.SIGNAL, uuid4().hex, data, accepted) or await call.runtime.in_thread(
        lambda: at_run(call, work, call.idempotent)
    )


def _unknown_signal(run: reading.Run, name: str) -> list[Problem]:
    """Return a warning if the code of a sleeping workflow has no function for this signal."""
    state = run.row.wait_state or {}
    names = state.get("signals", [])
    if (
        run.row.reason != Reason.SLEEPING
        or "stacks" not in state
        or name in names
        or len(names) >= MAX_STORED_NAMES
    ):
        return []
    detail = f"the signal waits, because the workflow has no handler {name} yet"
    return [
        Problem(
            pointer="#/name",
            code="no_effect",
            detail=detail,
            fix=f"its signals: {', '.join(names) or 'none'}",
        )
    ]


async def _send(
    call: Call,
    kind: str,
    item: str,
    data: dict[str, Any],
    respond: Callable[[reading.Run, datetime], ApiResponse],
) -> ApiResponse | None:
    """Send a message in a shared commit; None if it was not sent."""
    run = await _find(call)
    if run is None or run.final:
        return None
    message = writes.Message(
        key=call.key,
        change=call.audit_entry(),
        run=run.key,
        kind=kind,
        item=item,
        data=data,
        respond=lambda now: stored_form(respond(run, now)),
    )
    return await call.commit(run.key.partition, message)


async def query(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/query"""
    return await _ask(call, "query")


async def update(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/update"""
    return await _ask(call, "update")


async def _ask(call: Call, kind: Literal["query", "update"]) -> ApiResponse:
    body: MessageBody = call.body
    update_id = body.id if isinstance(body, UpdateBody) else None

    def asked(key: RunKey, answer_id: str) -> ApiResponse:
        headers = {"location": f"/v1/workflows/{key}/answers/{answer_id}"}
        return as_json(serialize(AskedOut, answer_id=answer_id, run_id=str(key)), 202, headers)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        return asked(key, messages.ask(conn, key, kind, body.name, list(body.args), body.kwargs, update_id))

    response = None
    if update_id is None:  # the workflow may have received a given ID before
        new_id = uuid4().hex
        data = {"id": new_id, "name": body.name, "args": list(body.args), "kwargs": body.kwargs}
        response = await _send(call, kind, new_id, data, lambda run, _: asked(run.key, new_id))
    response = response or await call.runtime.in_thread(lambda: at_run(call, work, call.idempotent))
    if not (seconds := call.query_as(WaitQuery).wait_sec):
        return response
    ids = json.loads(response.body)
    key = parse_run_id(ids["runId"])
    assert key is not None
    read_answer = partial(
        reply, replace(call, path={"workflow_id": ids["runId"], "answer_id": ids["answerId"]})
    )
    awaited = AwaitedEvent(key=key, answer=ids["answerId"])
    latest = await wait_after_change(
        call, response, awaited, read_answer, seconds, may_exist=update_id is not None
    )
    return replace(response, body=encode(ids | {"answer": json.loads(latest.body)})) if latest else response


async def reply(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/answers/{answerId}"""
    answer_id = call.path["answer_id"]

    def respond(answer: messages.Reply) -> ApiResponse:
        body = serialize(ReplyOut, come=answer.is_complete, result=answer.result, error=answer.error)
        awaited = AwaitedEvent(key=answer.key, answer=answer_id)
        return ApiResponse(body=encode(body), final=answer.is_complete, awaited=awaited)

    key = parse_run_id(call.path["workflow_id"])
    batches = key and call.runtime.batches(key.partition)
    if (
        key
        and batches
        and (answer := await batches.read_answer(AwaitedEvent(key=key, answer=answer_id), call.namespace))
    ):
        return respond(answer)
    return await call.runtime.in_thread(
        lambda: at_run(
            call, lambda conn, key: respond(messages.reply(conn, key, answer_id)), call.transaction
        )
    )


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


def retry_now(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/retry-now"""
    return _change(call, retries.retry_now)


def _change(call: Call, change: Callable[[Connection, RunKey], None]) -> ApiResponse:
    def work(conn: Connection, key: RunKey) -> ApiResponse:
        change(conn, key)
        return _accepted(conn, call, key)

    return at_run(call, work, call.idempotent)


def _accepted(conn: Connection, call: Call, key: RunKey) -> ApiResponse:
    return _accepted_run(call.read_run(conn, key))


def _accepted_run(run: reading.Run, warnings: Sequence[Problem] = ()) -> ApiResponse:
    return as_json(
        run_view(run, warnings=warnings) if warnings else run_view(run),
        202,
        {"location": f"/v1/workflows/{run.key}"},
    )


def at_run[T](
    call: Call,
    work: Callable[[Connection, RunKey], T],
    transaction: Callable[[int, Callable[[Connection], T]], T],
) -> T:
    """Call `work` with the run that the path identifies, or that its link stands for. Raises ApiError `not_found`."""
    name = call.path["workflow_id"]
    namespace = call.namespace

    def resolve_and_work(conn: Connection) -> T:
        try:
            key = lookup.run_of(conn, name, namespace, follows_links=True)
        except NotFoundError:
            if run_key := parse_run_id(name):
                # Raises GoneError after the retention period.
                reading.kind(conn, run_key, namespace, call.retention)
            fix = "GET /workflows lists the workflows"
            raise ApiError("not_found", f"workflow {name[:80]} not found", fix=fix) from None
        return work(conn, key)

    try:
        return transaction(lookup.partition_of(name, namespace), resolve_and_work)
    except lookup.LinkedError as link:
        name = str(link.workflow)
        return transaction(link.workflow.partition, resolve_and_work)


_START = Operation(
    "startWorkflow",
    "POST",
    "/workflows",
    start,
    "Start a workflow",
    tag="workflows",
    status=201,
    alternate_status=200,
    request=StartBody,
    query=WaitQuery,
    response=StartedOut,
    problems=("workflow_id_taken", *KEY_PROBLEMS),
    headers=("Location",),
    idempotent=True,
    has_values=True,
)
OPERATIONS = (
    _START,
    Operation(
        "startWorkflows",
        "POST",
        "/workflows/batch",
        start_many,
        "Start many workflows, each as POST /workflows does",
        tag="workflows",
        request=ItemsBody,
        response=ItemsOut,
        problems=("bad_header",),
        idempotent=True,
        has_values=True,
    ),
    Operation(
        "getWorkflow",
        "GET",
        "/workflows/{workflow_id}",
        read,
        "Get the run of a workflow with its result",
        tag="workflows",
        query=WaitQuery,
        response=RunOut,
        problems=("not_found", "gone"),
        waits=True,
    ),
    Operation(
        "getWorkflowHistory",
        "GET",
        "/workflows/{workflow_id}/history",
        history,
        "Get the history of a workflow",
        tag="workflows",
        query=HistoryQuery,
        response=HistoryPage,
        problems=("not_found", "gone"),
    ),
    Operation(
        "signalWorkflow",
        "POST",
        "/workflows/{workflow_id}/signal",
        signal,
        "Send a signal to a workflow",
        tag="workflows",
        status=202,
        request=MessageBody,
        response=RunOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
        has_values=True,
    ),
    Operation(
        "cancelWorkflow",
        "POST",
        "/workflows/{workflow_id}/cancel",
        cancel,
        "Request cancellation of a workflow; its code may clean up first",
        tag="workflows",
        status=202,
        request=ReasonBody,
        response=RunOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "terminateWorkflow",
        "POST",
        "/workflows/{workflow_id}/terminate",
        terminate,
        "Terminate a workflow immediately",
        tag="workflows",
        status=202,
        request=ReasonBody,
        response=RunOut,
        problems=("not_found", "gone", "run_final", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "pauseWorkflow",
        "POST",
        "/workflows/{workflow_id}/pause",
        pause,
        "Pause a workflow",
        tag="workflows",
        status=202,
        request=ReasonBody,
        response=RunOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "resumeWorkflow",
        "POST",
        "/workflows/{workflow_id}/resume",
        resume,
        "Resume a paused workflow",
        tag="workflows",
        status=202,
        request=EmptyBody,
        response=RunOut,
        problems=("not_found", "gone", "workflow_not_paused", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "retryWorkflowActivities",
        "POST",
        "/workflows/{workflow_id}/retry-now",
        retry_now,
        "End the wait of a workflow and its activities for a backoff or matching code",
        tag="workflows",
        status=202,
        request=EmptyBody,
        response=RunOut,
        problems=("not_found", "gone", "workflow_ended", "workflow_paused", "no_backoff", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
    Operation(
        "queryWorkflow",
        "POST",
        "/workflows/{workflow_id}/query",
        query,
        "Query the state of a workflow",
        tag="workflows",
        status=202,
        request=MessageBody,
        query=WaitQuery,
        response=AskedOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
        has_values=True,
    ),
    Operation(
        "updateWorkflow",
        "POST",
        "/workflows/{workflow_id}/update",
        update,
        "Send an update to a workflow",
        tag="workflows",
        status=202,
        request=UpdateBody,
        query=WaitQuery,
        response=AskedOut,
        problems=("not_found", "gone", "workflow_ended", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
        has_values=True,
    ),
    Operation(
        "getWorkflowAnswer",
        "GET",
        "/workflows/{workflow_id}/answers/{answer_id}",
        reply,
        "Get the answer to a query or an update",
        tag="workflows",
        query=WaitQuery,
        response=ReplyOut,
        problems=("not_found", "gone", "workflow_ended"),
        waits=True,
    ),
)
