"""Dead letters over HTTP: permanently failed runs, and messages that no worker could decode."""

from __future__ import annotations

import base64
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any, Literal
from uuid import UUID

from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError
from sqlalchemy import Connection

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey, parse_run_id
from tocsin.model.access import Scope
from tocsin.model.duration import Document, Whole
from tocsin.model.responses import KEPT_TIME, Out
from tocsin.model.status import Reason
from tocsin.store.dead_letters import dead_messages, dead_runs
from tocsin.store.dead_letters.dead_messages import DeadMessage
from tocsin.store.jobs import workflow_id_locks
from tocsin.store.runs.causes import MAX_CAUSE
from tocsin_api.http.bodies import Instant
from tocsin_api.http.pagination import Cursor, Limit, Pager
from tocsin_api.http.query import CommaList, Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, invalid, serialize
from tocsin_api.routes.queues import connected
from tocsin_api.routes.run_search import CAUSE
from tocsin_api.routes.runs import key_fields

MAX_IDS = 1000  # per request


class DeadRunQuery(Query):
    """Filters of permanently failed runs; runs must match all of them."""

    job: str | None = Field(None, description="Name or ID of the runs' job.")
    owner: str | None = Field(None, max_length=128, description="Owner of the runs' job.")
    reason: Annotated[list[Reason], CommaList] = Field(
        default_factory=list, description="Comma-separated list of reasons, such as `timeout,http_status`."
    )
    cause: str | None = Field(None, max_length=MAX_CAUSE, description=CAUSE)
    from_: QueryInstant | None = Field(None, alias="from", description="Failed at or after this time.")
    to: QueryInstant | None = Field(None, description="Failed before this time.")
    limit: Limit
    cursor: Cursor


class DeadRunFilter(Document):
    """Filters of permanently failed runs; runs must match all of them."""

    job: str | None = Field(None, description="Name or ID of the runs' job.")
    owner: str | None = Field(None, max_length=128, description="Owner of the runs' job.")
    reason: tuple[Reason, ...] = Field((), max_length=50, description="Runs with one of these reasons.")
    cause: str | None = Field(None, max_length=MAX_CAUSE, description=CAUSE)
    from_: Instant | None = Field(None, alias="from", description="Failed at or after this time.")
    to: Instant | None = Field(None, description="Failed before this time.")


class ChosenRuns(Document):
    """Runs, selected by ID or by a filter with the expected number of matches."""

    run_ids: tuple[str, ...] = Field((), max_length=MAX_IDS, description="IDs of runs.")
    filter: DeadRunFilter | None = Field(None, description="Select all matching runs; requires `expect`.")
    expect: Whole | None = Field(
        None,
        ge=0,
        description="Expected number of matches. If the filter matches another number, nothing is changed.",
    )

    @model_validator(mode="after")
    def _check_selection(self) -> ChosenRuns:
        if bool(self.run_ids) == (self.filter is not None):
            raise PydanticCustomError(
                "dead_choice",
                "the body must have either run IDs or a filter",
                {"fix": "send either runIds or filter"},
            )
        if self.filter is not None and self.expect is None:
            raise PydanticCustomError(
                "dead_expect",
                "a filter requires the expected number of matches",
                {"at": "expect", "fix": "send expect; GET /dead-letters returns the count"},
            )
        return self


class RedrivenRuns(ChosenRuns):
    """Runs to redrive, and the treatment of workflows among them."""

    workflows: Literal["continue", "start_over", "skip"] | None = Field(
        None,
        description="`continue` from the failure, `start_over` and repeat all finished work, or `skip` them. "
        "Default: `start_over` for IDs, `skip` for a filter.",
    )


class ChosenMessages(Document):
    """Messages, selected by ID."""

    message_ids: tuple[UUID, ...] = Field(min_length=1, max_length=MAX_IDS, description="IDs of messages.")


class DeadRunOut(Out):
    """Permanently failed run."""

    run_id: str
    job_id: str
    job_name: str
    owner: str
    nominal_time: datetime
    kept_time: datetime | None = Field(None, description=KEPT_TIME)
    failed_at: datetime
    kind: str = Field(description="Kind of the task.")
    attempts: int
    reason: str | None
    error: str | None


class DeadRunPage(Out):
    """Page of permanently failed runs, latest failure first."""

    items: list[DeadRunOut]
    next_cursor: str | None
    count: int = Field(description="Total number of matching runs.")


class DeadMessageOut(Out):
    """Message that no worker could decode."""

    message_id: UUID
    received_at: datetime
    queue: str
    reason: str
    properties: dict[str, Any]
    size: int = Field(
        description="Original size of the body in bytes; larger than the returned body if that was truncated."
    )
    text: str | None = None
    base64: str | None = None


class DeadMessagePage(Out):
    """Page of undecodable messages, newest first."""

    items: list[DeadMessageOut]
    next_cursor: str | None


class MessageQuery(Query):
    """Page of the list of messages."""

    limit: Limit
    cursor: Cursor


class DoneOut(Out):
    """Number of processed items."""

    count: int


def runs(call: Call) -> ApiResponse:
    """GET /dead-letters"""
    pager = Pager(call, "dead")
    shards = call.settings.shards
    run_filter = _filter(call, call.query_as(DeadRunQuery))
    rows = dead_runs.page(shards, run_filter, pager.position(datetime, RunKey), pager.size)
    count = dead_runs.count(shards, run_filter)
    return pager.respond(DeadRunPage, rows, _run_view, lambda run: (run.failed_at, run.key), count=count)


def _run_view(run: dead_runs.DeadRun) -> Json:
    return serialize(DeadRunOut, run, kept_time=run.kept_time, **key_fields(run.key))


def _filter(call: Call, filters: DeadRunQuery | DeadRunFilter) -> dead_runs.Filter:
    return dead_runs.Filter(
        namespace=call.namespace,
        job=call.job_named(filters.job),
        owner=filters.owner,
        reasons=tuple(filters.reason),
        cause=filters.cause,
        start=filters.from_,
        end=filters.to,
    )


def redrive(call: Call) -> ApiResponse:
    """POST /dead-letters/redrive"""
    (run_filter, expected), shards = _selected(call), call.settings.shards
    workflows = call.body.workflows or ("skip" if call.body.filter is not None else "start_over")
    dead_runs.check_count(shards, run_filter, expected)
    is_workflow = None if workflows == "start_over" else False
    count, live_runs = dead_runs.redrive(shards, replace(run_filter, is_workflow=is_workflow))
    if workflows == "continue":
        count += dead_runs.repair_workflows(shards, run_filter)
    if count or not live_runs:
        call.record_change()
    if live_runs:
        raise workflow_id_locks.id_taken(live_runs[0], f"{count} of {expected} runs were redriven")
    return as_json(serialize(DoneOut, count=count))


def discard(call: Call) -> ApiResponse:
    """POST /dead-letters/discard"""
    run_filter, expected = _selected(call)
    dead_runs.check_count(call.settings.shards, run_filter, expected)
    count = dead_runs.discard(call.settings.shards, run_filter)
    call.record_change()
    return as_json(serialize(DoneOut, count=count))


def _selected(call: Call) -> tuple[dead_runs.Filter, int]:
    body: ChosenRuns = call.body
    if body.filter is not None:
        return _filter(call, body.filter), body.expect or 0
    keys = [parse_run_id(text) for text in body.run_ids]
    if None in keys:
        text = body.run_ids[keys.index(None)]
        raise invalid(
            "#/runIds", "run_id", f"{text[:80]!r} is not a valid run ID", "use an ID from GET /dead-letters"
        )
    unique_keys = frozenset(key for key in keys if key is not None)
    return dead_runs.Filter(namespace=call.namespace, keys=unique_keys), len(unique_keys)


def messages(call: Call) -> ApiResponse:
    """GET /dead-messages: they are stored in the first shard."""
    pager = Pager(call, "messages")
    before = pager.position(datetime, UUID)
    rows = call.first_shard(lambda conn: dead_messages.page(conn, before, pager.size))
    return pager.respond(DeadMessagePage, rows, _message_view, lambda row: (row.received_at, row.message_id))


def message(call: Call) -> ApiResponse:
    """GET /dead-messages/{messageId}"""
    text = call.path["message_id"]
    try:
        message_id = UUID(text)
    except ValueError:
        raise NotFoundError(f"{text[:80]!r} is not a valid message ID") from None
    row = call.first_shard(lambda conn: dead_messages.get(conn, message_id))
    if row is None:
        raise NotFoundError(f"dead message {message_id} not found")
    return as_json(_message_view(row))


def _message_view(message: DeadMessage) -> Json:
    try:
        return serialize(DeadMessageOut, message, text=message.body.decode())
    except UnicodeDecodeError:
        return serialize(DeadMessageOut, message, base64=base64.b64encode(message.body).decode())


def discard_messages(call: Call) -> ApiResponse:
    """POST /dead-messages/discard"""
    count = len(call.first_shard(lambda conn: _take(conn, call)))
    call.record_change()
    return as_json(serialize(DoneOut, count=count))


def redrive_messages(call: Call) -> ApiResponse:
    """POST /dead-messages/redrive: each message is deleted only after the broker has confirmed it."""

    def work(conn: Connection) -> int:
        removed = _take(conn, call)
        truncated = next((message for message in removed if not message.whole), None)
        if truncated is not None:
            raise ConflictError(
                f"message {truncated.message_id} was stored truncated", fix="leave it out, or discard it"
            )
        _publish(call, removed)
        return len(removed)

    count = call.first_shard(work)
    call.record_change()
    return as_json(serialize(DoneOut, count=count))


def _take(conn: Connection, call: Call) -> list[DeadMessage]:
    """Delete and return the messages that the request lists. Raises NotFoundError if any of them is missing."""
    message_ids = list(call.body.message_ids)
    removed = dead_messages.take(conn, message_ids)
    missing = set(message_ids) - {message.message_id for message in removed}
    if missing:
        raise NotFoundError(f"dead message {min(map(str, missing))} not found")
    return removed


def _publish(call: Call, messages: list[DeadMessage]) -> None:
    """Send the messages to their queues. Raises ApiError if the broker does not accept them."""
    with connected(call.settings, confirm_publish=True) as broker:
        producer = broker.Producer()
        for message in messages:
            if broker.transport.driver_type == "amqp":  # Redis has no list for an empty queue
                broker.default_channel.queue_declare(message.queue, passive=True)
            producer.publish(
                message.body,
                routing_key=message.queue,
                content_type=message.properties.get("contentType"),
                content_encoding=message.properties.get("contentEncoding") or "binary",
                headers=message.properties.get("headers"),
            )


OPERATIONS = (
    Operation(
        "listDeadRuns",
        "GET",
        "/dead-letters",
        runs,
        "List permanently failed runs, latest first",
        tag="dead letters",
        query=DeadRunQuery,
        response=DeadRunPage,
        problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "redriveDeadRuns",
        "POST",
        "/dead-letters/redrive",
        redrive,
        "Repeat permanently failed runs with their original scheduled times",
        tag="dead letters",
        request=RedrivenRuns,
        response=DoneOut,
        problems=("count_differs", "not_found", "workflow_id_taken"),
    ),
    Operation(
        "discardDeadRuns",
        "POST",
        "/dead-letters/discard",
        discard,
        "Remove runs from the dead letters; their history is kept",
        tag="dead letters",
        request=ChosenRuns,
        response=DoneOut,
        problems=("count_differs", "not_found"),
    ),
    Operation(
        "listDeadMessages",
        "GET",
        "/dead-messages",
        messages,
        "List messages that no worker could decode",
        tag="dead letters",
        query=MessageQuery,
        response=DeadMessagePage,
        problems=("bad_cursor",),
        headers=("Link",),
        needs=Scope.CLUSTER,
    ),
    Operation(
        "getDeadMessage",
        "GET",
        "/dead-messages/{message_id}",
        message,
        "Get an undecodable message",
        tag="dead letters",
        response=DeadMessageOut,
        problems=("not_found",),
        needs=Scope.CLUSTER,
    ),
    Operation(
        "redriveDeadMessages",
        "POST",
        "/dead-messages/redrive",
        redrive_messages,
        "Send undecodable messages to their queues again",
        tag="dead letters",
        request=ChosenMessages,
        response=DoneOut,
        problems=("not_found", "conflict", "broker_unavailable"),
        needs=Scope.CLUSTER,
    ),
    Operation(
        "discardDeadMessages",
        "POST",
        "/dead-messages/discard",
        discard_messages,
        "Delete undecodable messages",
        tag="dead letters",
        request=ChosenMessages,
        response=DoneOut,
        problems=("not_found", "conflict", "broker_unavailable"),
        needs=Scope.CLUSTER,
    ),
)
