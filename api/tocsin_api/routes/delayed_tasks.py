"""Delayed Celery tasks over HTTP: list and count them; cancel, send, move or return those that wait."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Annotated

from pydantic import Field, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.clock import now
from tocsin.config.queues import DELAYED
from tocsin.model.delayed_task import DelayedAction, DelayedChange, DelayedGroup, DelayedStatus, DelayedTask
from tocsin.model.duration import Document
from tocsin.model.responses import Out
from tocsin.schedules.values import instant_text
from tocsin.store.delayed import changes, listing
from tocsin.store.delayed.listing import DelayedFilter
from tocsin_api.http.bodies import Instant
from tocsin_api.http.pagination import Cursor, Limit, Pager
from tocsin_api.http.query import Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.routes.queues import connected

MAX_IDS = 1000  # per request
MAX_STAMPS = 20
_MAX_PAST = timedelta(minutes=1)  # allows for clocks that differ, and for repeated requests
Name = Annotated[str, Field(min_length=1, max_length=255)]
_STAMPS = "Stamps that a task must all have, each as `name=value`."


class DelayedSummaryQuery(Query):
    """Filters of delayed tasks; tasks must match all of them."""

    task: Name | None = Field(None, description="Name of the task.")
    queue: Name | None = Field(None, description="Queue to which the task is sent.")
    stamp: list[Name] = Field(default_factory=list, max_length=MAX_STAMPS, description=_STAMPS)
    from_: QueryInstant | None = Field(None, alias="from", description="Due at or after this time.")
    to: QueryInstant | None = Field(None, description="Due before this time.")


class DelayedQuery(DelayedSummaryQuery):
    """Filters and page of the list of delayed tasks."""

    task_id: Name | None = Field(None, description="Celery's task ID.")
    status: DelayedStatus | None = Field(None, description="Default: `waiting`, or with `taskId` any status.")
    limit: Limit
    cursor: Cursor


class DelayedSelection(Document):
    """Filters of waiting and failed tasks; tasks must match all of them."""

    task: Name | None = Field(None, description="Name of the task.")
    queue: Name | None = Field(None, description="Queue to which the task is sent.")
    stamp: tuple[Name, ...] = Field((), max_length=MAX_STAMPS, description=_STAMPS)
    status: DelayedStatus | None = Field(None, description="`waiting` or `failed`; default: both.")
    from_: Instant | None = Field(None, alias="from", description="Due at or after this time.")
    to: Instant | None = Field(None, description="Due before this time.")


class DelayedBody(Document):
    """Delayed tasks, selected by ID or by a filter."""

    task_ids: tuple[Name, ...] = Field((), max_length=MAX_IDS, description="Celery's task IDs.")
    filter: DelayedSelection | None = Field(None, description="Select all matching tasks; `{}` selects all.")

    @model_validator(mode="after")
    def _check_selection(self) -> DelayedBody:
        if bool(self.task_ids) == (self.filter is not None):
            raise PydanticCustomError(
                "delayed_selection",
                "the body must have either task IDs or a filter",
                {"fix": "send either taskIds or filter"},
            )
        return self


class DelayedMoveBody(DelayedBody):
    """Delayed tasks and their new time."""

    due_at: Instant = Field(description="New time of the tasks. Their `expires` stays.")

    @field_validator("due_at")
    @classmethod
    def _check_future(cls, due_at: datetime) -> datetime:
        if due_at < now() - _MAX_PAST:
            raise PydanticCustomError(
                "delayed_past",
                "{time} is in the past",
                {"time": instant_text(due_at), "fix": "choose a later time; `send` runs a task now"},
            )
        return due_at


class DelayedPage(Out):
    """Page of delayed tasks by due time: the earliest first, or the latest if they have ended."""

    items: list[DelayedTask]
    next_cursor: str | None


class DelayedSummary(Out):
    """Counts by task name."""

    items: list[DelayedGroup]


class ParkedTasks(Out):
    """Delayed tasks of all teams that no node has stored yet."""

    count: int


def index(call: Call) -> ApiResponse:
    """GET /delayed-tasks"""
    query = call.query_as(DelayedQuery)
    pager = Pager(call, "delayed")
    conditions = replace(
        _filter(call, query),
        task_ids=[query.task_id] if query.task_id else (),
        status=query.status or (None if query.task_id else DelayedStatus.WAITING),
    )
    rows = listing.page(call.settings.shards, conditions, pager.position(datetime, int), pager.size)
    return pager.respond(
        DelayedPage, rows, partial(serialize, DelayedTask), lambda row: (row.due_at, row.sequence)
    )


def summary(call: Call) -> ApiResponse:
    """GET /delayed-tasks/summary"""
    groups = listing.groups(call.settings.shards, _filter(call, call.query_as(DelayedSummaryQuery)))
    return as_json(serialize(DelayedSummary, items=[serialize(DelayedGroup, group) for group in groups]))


def parked(call: Call) -> ApiResponse:
    """GET /delayed-tasks/parked"""
    from tocsin.config.topology import depth  # it imports kombu

    settings = call.settings.with_broker(call.settings.delayed_broker_url or call.settings.broker_url)
    if not settings.has_broker:
        raise ApiError(
            "broker_unavailable", "the API needs the Celery app's broker in TOCSIN_DELAYED_BROKER_URL"
        )
    with connected(settings) as broker:
        return as_json(serialize(ParkedTasks, count=depth(broker, DELAYED) or 0))


def change(action: DelayedAction, call: Call) -> ApiResponse:
    """POST /delayed-tasks/{cancel,send,move,return}"""
    body = call.body
    shards = call.settings.shards
    conditions = DelayedFilter(namespace=call.namespace, task_ids=body.task_ids)
    if body.filter is not None:
        conditions = replace(_filter(call, body.filter), status=body.filter.status)
    changed = changes.change(shards, conditions, action, getattr(body, "due_at", None))
    if changed:
        call.record_change()
    unchanged = sorted(set(body.task_ids) - set(changed))
    statuses = listing.latest_statuses(shards, replace(conditions, task_ids=unchanged)) if unchanged else {}
    more = body.filter is not None and len(changed) == changes.MAX_CHANGED
    latest = {task_id: statuses.get(task_id) for task_id in unchanged}
    return as_json(serialize(DelayedChange, count=len(changed), more=more, unchanged=latest))


def _filter(call: Call, filters: DelayedSummaryQuery | DelayedSelection) -> DelayedFilter:
    return DelayedFilter(
        namespace=call.namespace,
        task=filters.task,
        queue=filters.queue,
        stamps=filters.stamp,
        start=filters.from_,
        end=filters.to,
    )


OPERATIONS = (
    Operation(
        "listDelayedTasks",
        "GET",
        "/delayed-tasks",
        index,
        "List delayed Celery tasks by due time",
        tag="delayed tasks",
        query=DelayedQuery,
        response=DelayedPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
    Operation(
        "summarizeDelayedTasks",
        "GET",
        "/delayed-tasks/summary",
        summary,
        "Count the delayed tasks that are not sent yet by name",
        tag="delayed tasks",
        query=DelayedSummaryQuery,
        response=DelayedSummary,
    ),
    Operation(
        "countParkedTasks",
        "GET",
        "/delayed-tasks/parked",
        parked,
        "Count the delayed tasks that are still in the broker",
        tag="delayed tasks",
        response=ParkedTasks,
        problems=("broker_unavailable",),
    ),
    Operation(
        "cancelDelayedTasks",
        "POST",
        "/delayed-tasks/cancel",
        partial(change, DelayedAction.CANCEL),
        "Cancel delayed tasks; a worker records them as REVOKED",
        tag="delayed tasks",
        request=DelayedBody,
        response=DelayedChange,
    ),
    Operation(
        "sendDelayedTasks",
        "POST",
        "/delayed-tasks/send",
        partial(change, DelayedAction.SEND),
        "Send delayed tasks now",
        tag="delayed tasks",
        request=DelayedBody,
        response=DelayedChange,
    ),
    Operation(
        "moveDelayedTasks",
        "POST",
        "/delayed-tasks/move",
        partial(change, DelayedAction.MOVE),
        "Give delayed tasks another time",
        tag="delayed tasks",
        request=DelayedMoveBody,
        response=DelayedChange,
    ),
    Operation(
        "returnDelayedTasks",
        "POST",
        "/delayed-tasks/return",
        partial(change, DelayedAction.RETURN),
        "Send delayed tasks with their `eta`, to wait in Celery's workers",
        tag="delayed tasks",
        request=DelayedBody,
        response=DelayedChange,
    ),
)
