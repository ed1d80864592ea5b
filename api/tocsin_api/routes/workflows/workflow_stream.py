"""Stream of a workflow over HTTP: as pages, and as events that a client resumes with the ID of its last item."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any

from pydantic import Field
from sqlalchemy import Connection

from tocsin.ids import RunKey, parse_run_id
from tocsin.model.responses import Out
from tocsin.model.status import FINAL
from tocsin.store.workflows import streams
from tocsin.store.workflows.streams import Position
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.http.query import MAX_INTEGER, Digits, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.http.streams import Event, as_events
from tocsin_api.routes.workflows.workflow_actions import at_run

_POSITION = r"[0-9]{1,9}(?:-[0-9a-f]{1,14})?"
_EVENT_ID = re.compile(rf"(run_\w{{1,60}})/({_POSITION})( end)?", re.ASCII)


class PositionQuery(Query):
    """Position in a stream."""

    after: Annotated[int, Digits] = Field(
        0, ge=0, le=MAX_INTEGER, description="ID of the last received item."
    )
    position: str | None = Field(
        None,
        pattern=f"^{_POSITION}$",
        description="`position` of the last received item, instead of its ID. It is refused if a restore of the "
        "database has replaced that item.",
    )


class ItemQuery(PositionQuery):
    """Page of a stream."""

    last: Annotated[int, Field(ge=1, le=MAX_INTEGER), Digits] | None = Field(
        None, description="Begin this many items before the end, instead of at `after`."
    )


class StreamItemOut(Out):
    """Value that a workflow or one of its activities has emitted."""

    id: int = Field(description="Number in the stream, from 1 and without gaps.")
    position: str = Field(description="Where a reader continues after this item.")
    at: datetime
    value: Any
    activity: str | None = Field(description="Name of the activity; null for the code of the workflow.")
    run_id: str | None = Field(description="Run of the activity; the same for all its attempts.")
    attempt: int | None = Field(
        description="A higher attempt of the same `runId` replaces the earlier items."
    )


class StreamPage(Out):
    """Items in order."""

    items: list[StreamItemOut]
    more: bool = Field(description="Whether further items are stored.")
    final: bool = Field(description="Whether the workflow has ended and has no further items.")


def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/items"""
    query = call.query_as(ItemQuery)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        after = _number_in(query.position) if query.position else query.after
        page = streams.read(conn, Position(key, -query.last if query.last else after, call.namespace))
        if query.position and not query.last:
            _check(query.position, key, page)
        items = [serialize(StreamItemOut, item) for item in page.items]
        return as_json(serialize(StreamPage, items=items, more=page.has_more, final=_is_last(page)))

    return at_run(call, work, call.transaction)


async def follow(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/stream: returns the events since `call.position`, the ID of an event."""
    query = call.query_as(PositionQuery)
    run_id = ""
    position = query.position or str(query.after)
    has_ended = False
    if event_id := call.position or call.headers.get("last-event-id"):
        if (match := _EVENT_ID.fullmatch(event_id)) is None:
            raise ApiError(
                "bad_cursor", "Last-Event-ID is not a valid ID", fix="send the id of the last event"
            )
        run_id, position, has_ended = match[1], match[2], bool(match[3])
    after = _number_in(position)

    def respond(key: RunKey, page: streams.Page) -> ApiResponse:
        _check(position, key, page)
        last = page.items[-1].position if page.items else position
        if has_ended and _is_last(page) and not page.items:  # browsers reconnect after the end, until a 204
            return ApiResponse(status=204)
        events: list[Event] = [
            ("item", f"{key}/{item.position}", serialize(StreamItemOut, item)) for item in page.items
        ]
        events += [("end", f"{key}/{last} end", {"status": page.status})] if _is_last(page) else []
        response = as_events(call, events, f"{key}/{last}", final=_is_last(page))
        return replace(
            response, awaited=AwaitedEvent(key=key, after_item=_number_in(last)), has_more=page.has_more
        )

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        return respond(key, streams.read(conn, Position(key, after, call.namespace)))

    key = parse_run_id(run_id) if call.position else None
    batches = key and call.runtime.batches(key.partition)
    if key and batches and (page := await batches.read_stream(Position(key, after, call.namespace))):
        return respond(key, page)
    # A reset gives the workflow's ID to another run, whose numbers begin again.
    of_run = replace(call, path={"workflow_id": run_id}) if run_id else call
    return await call.runtime.in_thread(lambda: at_run(of_run, work, call.transaction))


def _number_in(position: str) -> int:
    return int(position.partition("-")[0])


def _check(position: str, key: RunKey, page: streams.Page) -> None:
    """Raise ApiError `bad_cursor` if the stream lacks the item of a position, or has another one with its ID."""
    number = _number_in(position)
    if number and not (
        page.previous_at and position in (str(number), streams.position_of(number, page.previous_at))
    ):
        fix = "read this stream from its start, or after a reset of the workflow the earlier run by its ID"
        raise ApiError("bad_cursor", f"the stream of {key} has no item {position}", fix=fix)


def _is_last(page: streams.Page) -> bool:
    return page.status in FINAL and not page.has_more


OPERATIONS = (
    Operation(
        "getWorkflowItems",
        "GET",
        "/workflows/{workflow_id}/items",
        read,
        "Get the items of a workflow's stream",
        tag="workflows",
        query=ItemQuery,
        response=StreamPage,
        problems=("not_found", "gone", "bad_cursor"),
    ),
    Operation(
        "followWorkflow",
        "GET",
        "/workflows/{workflow_id}/stream",
        follow,
        "Stream the items of a workflow until its end, as server-sent events or NDJSON",
        tag="workflows",
        query=PositionQuery,
        problems=("not_found", "gone", "bad_cursor"),
        streams=True,
    ),
)
