"""List of workflows over HTTP."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated
from uuid import UUID

from pydantic import Field

from tocsin.ids import run_id
from tocsin.model.responses import Out
from tocsin.model.status import RunStatus
from tocsin.store.workflows import listing
from tocsin_api.http.operation import Operation
from tocsin_api.http.pagination import Cursor, Limit, Pager, labels_of
from tocsin_api.http.query import CommaList, Query, QueryInstant
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiResponse, Json, serialize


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
    pager = Pager(call, "workflows")
    before = pager.position(datetime, UUID, datetime)
    workflow_filter = listing.WorkflowFilter(
        namespace=call.namespace,
        workflow=query.workflow,
        statuses=tuple(query.status),
        labels=labels_of(query.label),
        start=query.from_,
        end=query.to,
        parent=query.parent,
    )
    matches = listing.page(call.settings.shards, workflow_filter, before, pager.size)
    return pager.respond(WorkflowPage, matches, _view, lambda workflow: workflow.position)


def _view(workflow: listing.ListedWorkflow) -> Json:
    row = workflow.row
    return serialize(
        WorkflowOut, row, workflow_id=workflow.workflow_id, parent_id=workflow.parent_id,
        run_id=run_id(row.job_id, row.scheduled_at),
    )  # fmt: skip


OPERATIONS = (
    Operation(
        "listWorkflows", "GET", "/workflows", index, "List workflows, newest first", tag="workflows",
        query=WorkflowQuery, response=WorkflowPage, problems=("bad_cursor", "not_found"), headers=("Link",),
    ),
)  # fmt: skip
