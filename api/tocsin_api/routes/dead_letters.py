"""Dead letters over HTTP: permanently failed runs, and messages that no worker could decode."""

from __future__ import annotations

import base64
from datetime import datetime
from typing import Annotated, Any
from uuid import UUID

from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError
from sqlalchemy import Connection

from tocsin.clock import from_micros, to_micros
from tocsin.errors import ConflictError, InvalidError, NotFoundError, Problem
from tocsin.ids import RunKey, format_job_id, parse_job_id, parse_run_id
from tocsin.model.access import Scope
from tocsin.model.duration import Document, Whole
from tocsin.model.responses import Out
from tocsin.model.status import Reason
from tocsin.store.dead_letters import dead_messages, dead_runs
from tocsin.store.dead_letters.dead_messages import DeadMessage
from tocsin.store.jobs import JobRef, cursors, parse_ref
from tocsin.store.workflows import id_locks
from tocsin_api.http.bodies import Instant
from tocsin_api.http.operation import Operation
from tocsin_api.http.pagination import Cursor, Limit, page
from tocsin_api.http.query import CommaList, Query, QueryInstant
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, instant
from tocsin_api.routes.queues import connected

MAX_IDS = 1000  # per request


class DeadRunQuery(Query):
    """Filters of permanently failed runs; runs must match all of them."""

    job: str | None = Field(None, description="Name or ID of the runs' job.")
    owner: str | None = Field(None, max_length=128, description="Owner of the runs' job.")
    reason: Annotated[list[Reason], CommaList] = Field(
        default_factory=list, description="Comma-separated list of reasons, such as `timeout,http_status`."
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Failed at or after this time.")
    to: QueryInstant | None = Field(None, description="Failed before this time.")
    limit: Limit
    cursor: Cursor


class DeadRunFilter(Document):
    """Filters of permanently failed runs; runs must match all of them."""

    job: str | None = Field(None, description="Name or ID of the runs' job.")
    owner: str | None = Field(None, max_length=128, description="Owner of the runs' job.")
    reason: tuple[Reason, ...] = Field((), max_length=50, description="Runs with one of these reasons.")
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
    failed_at: datetime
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
    query = call.query_as(DeadRunQuery)
    filters = query.model_dump(mode="json", exclude={"limit", "cursor"}) | {"list": "dead"}
    before = None if query.cursor is None else _position(cursors.decode(query.cursor, filters))
    run_filter = _filter(call, query)
    shards = call.settings.shards
    rows = dead_runs.page(shards, run_filter, before, query.limit + 1)
    cursor = None
    if len(rows) > query.limit:
        last = rows[query.limit - 1]
        cursor = cursors.encode(f"{to_micros(last.failed_at)}.{last.key}", filters)
    items = [
        {
            "runId": str(run.key),
            "jobId": format_job_id(run.key.job_id),
            "jobName": run.job_name,
            "owner": run.owner,
            "nominalTime": instant(run.key.scheduled_at),
            "failedAt": instant(run.failed_at),
            "attempts": run.attempts,
            "reason": run.reason,
            "error": run.error,
        }
        for run in rows[: query.limit]
    ]
    return page(call, items, cursor, {"count": dead_runs.count(shards, run_filter)})


def _position(text: str) -> tuple[datetime, RunKey]:
    micros, _, run = text.partition(".")
    key = parse_run_id(run)
    if key is None or not micros.isdecimal() or len(micros) > 17:
        raise ApiError("bad_cursor", "this is not a valid cursor")
    return from_micros(int(micros)), key


def _filter(call: Call, given: DeadRunQuery | DeadRunFilter) -> dead_runs.Filter:
    return dead_runs.Filter(
        namespace=call.namespace,
        job=None if given.job is None else _job(given.job, call.namespace),
        owner=given.owner,
        reasons=tuple(given.reason),
        start=given.from_,
        end=given.to,
    )


def _job(text: str, namespace: str) -> JobRef:
    return parse_ref(text if parse_job_id(text) or text.startswith("name:") else f"name:{text}", namespace)


def redrive(call: Call) -> ApiResponse:
    """POST /dead-letters/redrive"""
    run_filter, expected = _selected(call)
    count, live_runs = dead_runs.redrive(call.settings.shards, run_filter, expected)
    if count or not live_runs:
        call.record_change()
    if live_runs:
        raise id_locks.id_taken(live_runs[0], f"{count} of {expected} runs were redriven")
    return as_json({"count": count})


def discard(call: Call) -> ApiResponse:
    """POST /dead-letters/discard"""
    count = dead_runs.discard(call.settings.shards, *_selected(call))
    call.record_change()
    return as_json({"count": count})


def _selected(call: Call) -> tuple[dead_runs.Filter, int]:
    body: ChosenRuns = call.body
    if body.filter is not None:
        return _filter(call, body.filter), body.expect or 0
    keys = [parse_run_id(text) for text in body.run_ids]
    if None in keys:
        invalid = body.run_ids[keys.index(None)]
        raise InvalidError(
            [
                Problem(
                    pointer="#/runIds",
                    code="run_id",
                    detail=f"{invalid[:80]!r} is not a valid run ID",
                    fix="use an ID from GET /dead-letters",
                )
            ]
        )
    named = frozenset(key for key in keys if key is not None)
    return dead_runs.Filter(namespace=call.namespace, keys=named), len(named)


def messages(call: Call) -> ApiResponse:
    """GET /dead-messages: they are stored in the first shard."""
    query, filters = call.query_as(MessageQuery), {"list": "messages"}
    before = None if query.cursor is None else _message_position(cursors.decode(query.cursor, filters))
    rows = call.first_shard(lambda conn: dead_messages.page(conn, before, query.limit + 1))
    visible = rows[: query.limit]
    cursor = None
    if len(rows) > query.limit and visible[-1].received_at is not None:
        cursor = cursors.encode(f"{to_micros(visible[-1].received_at)}.{visible[-1].message_id.hex}", filters)
    return page(call, [_message_view(message) for message in visible], cursor)


def _message_position(text: str) -> tuple[datetime, UUID]:
    micros, _, message = text.partition(".")
    return from_micros(int(micros)), UUID(hex=message)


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


def _message_view(message: DeadMessage) -> dict[str, Any]:
    try:
        body = {"text": message.body.decode()}
    except UnicodeDecodeError:
        body = {"base64": base64.b64encode(message.body).decode()}
    return {
        "messageId": str(message.message_id),
        "receivedAt": instant(message.received_at),
        "queue": message.queue,
        "reason": message.reason,
        "properties": message.properties,
        "size": message.size,
        **body,
    }


def discard_messages(call: Call) -> ApiResponse:
    """POST /dead-messages/discard"""
    count = len(call.first_shard(lambda conn: _take(conn, call)))
    call.record_change()
    return as_json({"count": count})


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
    return as_json({"count": count})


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
        "listDeadRuns", "GET", "/dead-letters", runs, "List permanently failed runs, latest first",
        tag="dead letters", query=DeadRunQuery, response=DeadRunPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "redriveDeadRuns", "POST", "/dead-letters/redrive", redrive,
        "Repeat permanently failed runs with their original scheduled times", tag="dead letters",
        request=ChosenRuns, response=DoneOut, problems=("count_differs", "not_found", "workflow_id_taken"),
    ),
    Operation(
        "discardDeadRuns", "POST", "/dead-letters/discard", discard,
        "Remove runs from the dead letters; their history is kept", tag="dead letters", request=ChosenRuns,
        response=DoneOut, problems=("count_differs", "not_found"),
    ),
    Operation(
        "listDeadMessages", "GET", "/dead-messages", messages, "List messages that no worker could decode",
        tag="dead letters", query=MessageQuery, response=DeadMessagePage, problems=("bad_cursor",),
        headers=("Link",), needs=Scope.CLUSTER,
    ),
    Operation(
        "getDeadMessage", "GET", "/dead-messages/{message_id}", message, "Get an undecodable message",
        tag="dead letters", response=DeadMessageOut, problems=("not_found",), needs=Scope.CLUSTER,
    ),
    Operation(
        "redriveDeadMessages", "POST", "/dead-messages/redrive", redrive_messages,
        "Send undecodable messages to their queues again", tag="dead letters", request=ChosenMessages,
        response=DoneOut, problems=("not_found", "conflict", "broker_unavailable"), needs=Scope.CLUSTER,
    ),
    Operation(
        "discardDeadMessages", "POST", "/dead-messages/discard", discard_messages, "Delete undecodable messages",
        tag="dead letters", request=ChosenMessages, response=DoneOut,
        problems=("not_found", "conflict", "broker_unavailable"), needs=Scope.CLUSTER,
    ),
)  # fmt: skip
