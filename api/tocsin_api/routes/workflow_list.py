"""List of workflows over HTTP."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any

from pydantic import Field

from tocsin.clock import from_micros, to_micros
from tocsin.ids import run_id
from tocsin.model.responses import Out
from tocsin.model.status import RunStatus
from tocsin.store.jobs import cursors
from tocsin.store.workflows import listing
from tocsin_api.http.operation import Operation
from tocsin_api.http.pagination import Cursor, Limit, labels_of, page, uuid_of
from tocsin_api.http.query import CommaList, Query, QueryInstant
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiResponse, instant


class WorkflowQuery(Query):
    """Filters of workflows; workflows must match all of them."""

    workflow: str | None = Field(
        None, max_length=255, description="Workflow function, such as `shop.orders.pay`."
    )
    status: Annotated[list[RunStatus], CommaList] = Field(
        default_factory=list, description="Comma-separated list of statuses."
    )
    label: list[str] = Field(
        default_factory=list,
        max_length=16,
        description="`key=value`; repeat the parameter to require several labels.",
    )
    parent: str | None = Field(
        None, max_length=1000, description="ID of the parent workflow, such as `order-7`."
    )
    from_: QueryInstant | None = Field(None, alias="from", description="Started at or after this time.")
    to: QueryInstant | None = Field(None, description="Started before this time.")
    limit: Limit
    cursor: Cursor


class WorkflowOut(Out):
    """Workflow in a list."""

    workflow_id: str = Field(
        description="Workflow ID, such as `order-7`. A child's ID includes its parent's: `order-7/ship`, `order-7/3`."
    )
    parent_id: str | None = Field(None, description="ID of the parent workflow.")
    run_id: str
    workflow: str
    status: RunStatus
    reason: str | None
    error: str | None
    started_at: datetime | None
    finished_at: datetime | None
    labels: dict[str, str]


class WorkflowPage(Out):
    """Page of workflows, newest first."""

    items: list[WorkflowOut]
    next_cursor: str | None


def index(call: Call) -> ApiResponse:
    """GET /workflows"""
    query = call.query_as(WorkflowQuery)
    filters = query.model_dump(mode="json", exclude={"limit", "cursor", "parent"}) | {"list": "workflows"}
    if query.parent is not None:
        filters["parent"] = query.parent
    before = None
    if query.cursor is not None:  # cursors of earlier releases have only two parts
        begun_micros, job_hex, scheduled_micros, *_ = (*cursors.decode(query.cursor, filters).split("."), "0")
        before = (from_micros(int(begun_micros)), uuid_of(job_hex), from_micros(int(scheduled_micros)))
    workflow_filter = listing.WorkflowFilter(
        namespace=call.namespace,
        workflow=query.workflow,
        statuses=tuple(query.status),
        labels=labels_of(query.label),
        start=query.from_,
        end=query.to,
        parent=query.parent,
    )
    matches = listing.page(call.settings.shards, workflow_filter, before, query.limit + 1)
    cursor = None
    if len(matches) > query.limit:
        started_at, job_id, scheduled_at = matches[query.limit - 1].position
        cursor = cursors.encode(f"{to_micros(started_at)}.{job_id.hex}.{to_micros(scheduled_at)}", filters)
    return page(call, [_listed(row) for row in matches[: query.limit]], cursor)


def _listed(workflow: listing.ListedWorkflow) -> dict[str, Any]:
    row = workflow.row
    return {
        "workflowId": workflow.workflow_id,
        "parentId": workflow.parent_id,
        "runId": run_id(row.job_id, row.scheduled_at),
        "workflow": row.workflow,
        "status": row.status,
        "reason": row.reason,
        "error": row.error,
        "startedAt": instant(row.started_at),
        "finishedAt": instant(row.finished_at),
        "labels": row.labels,
    }


OPERATIONS = (
    Operation(
        "listWorkflows", "GET", "/workflows", index, "List workflows, newest first", tag="workflows",
        query=WorkflowQuery, response=WorkflowPage, problems=("bad_cursor", "not_found"), headers=("Link",),
    ),
)  # fmt: skip
