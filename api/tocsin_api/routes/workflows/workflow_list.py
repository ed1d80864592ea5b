"""List of workflows over HTTP."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any
from uuid import UUID

from pydantic import Field

from tocsin.model.cause import cause_title
from tocsin.model.responses import Out
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.workflows import listing
from tocsin.store.workflows.waits import Wait
from tocsin_api.http.pagination import Cursor, Limit, Pager, labels_of
from tocsin_api.http.query import CommaList, Flag, Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize

COUNT_LIMIT = 1000
MAX_GROUPED_WORKFLOWS = 2000
MAX_NAMED_WORKFLOWS = 5  # of each cause
RELEASE = "Release whose workers execute the workflow."
CHILDREN = (
    "false: leave out child workflows, unless stuck workflows or the children of a `parent` are selected."
)
CAUSE = "Only stuck workflows with this cause, as `GET /workflow-causes` returns it."
PAUSED = "true: only live workflows that wait for a resume; false: only the others."
WAITS_FOR = "What a live workflow needs next, as text: `activity shop.charge (attempt 4)`, `a timer`."
WAKES_AT = "Time of the next timer, time limit or attempt of a live workflow, or the end of its delay."
PROBLEM = (
    "Why a live workflow is stuck, in one line: an activity has failed three times or more, no worker has the code, "
    "the code does not match the history, or no worker serves the pool of the workflow or of an activity."
)


class CountQuery(Query):
    """Filters of workflows; workflows must match all of them."""

    search: str | None = Field(
        None,
        max_length=255,
        description="Part of the ID, in any case. Children match by the ID of their topmost parent.",
    )
    workflow: str | None = Field(
        None, max_length=255, description="Workflow function, such as `shop.orders.pay`."
    )
    label: list[str] = Field(
        default_factory=list,
        max_length=16,
        description="`key=value`; repeat the parameter to require several labels.",
    )
    release: str | None = Field(None, max_length=255, description=RELEASE)
    children: Flag = Field(True, description=CHILDREN)
    from_: QueryInstant | None = Field(None, alias="from", description="Started at or after this time.")
    to: QueryInstant | None = Field(None, description="Started before this time.")


class WorkflowQuery(CountQuery):
    """Filters of workflows; workflows must match all of them."""

    status: Annotated[list[RunStatus], CommaList] = Field(
        default_factory=list,
        description="Comma-separated list of statuses. All live workflows: `scheduled,waiting,queued,running`.",
    )
    stuck: Flag | None = Field(None, description="Only live workflows that have a `problem`.")
    cause: str | None = Field(None, max_length=1000, description=CAUSE)
    paused: Flag | None = Field(None, description=PAUSED)
    parent: str | None = Field(
        None, max_length=1000, description="ID of the parent workflow, such as `order-7`."
    )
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
    paused: bool = Field(False, description="Whether it is live and waits for a resume.")
    waits_for: str | None = Field(None, description=WAITS_FOR)
    wakes_at: datetime | None = Field(None, description=WAKES_AT)
    problem: str | None = Field(None, description=PROBLEM)


class WorkflowCount(Out):
    """Number of workflows in one state."""

    count: int
    complete: bool = Field(description=f"False if there may be more; at most {COUNT_LIMIT} are counted.")


class WorkflowCounts(Out):
    """Numbers of workflows by state. `running` are all live ones, including those that are `stuck`."""

    running: WorkflowCount
    stuck: WorkflowCount
    failed: WorkflowCount
    cancelled: WorkflowCount


class WorkflowPage(Out):
    """Page of workflows, newest first."""

    items: list[WorkflowOut]
    next_cursor: str | None


class StuckGroupOut(Out):
    """Stuck workflows that need the same fix."""

    cause: str = Field(description="The reason, the function or pool, and the class of the exception.")
    title: str = Field(description="The cause in words.")
    count: int
    newest: list[WorkflowOut] = Field(description=f"At most {MAX_NAMED_WORKFLOWS} of the workflows.")


class StuckGroupPage(Out):
    """Stuck workflows by cause, largest group first."""

    items: list[StuckGroupOut]
    count: int = Field(description="Number of workflows in all groups.")
    complete: bool = Field(description=f"False if there are more than the newest {MAX_GROUPED_WORKFLOWS:,}.")


def index(call: Call) -> ApiResponse:
    """GET /workflows"""
    query = call.query_as(WorkflowQuery)
    pager = Pager(call, "workflows")
    before = pager.position(datetime, UUID, datetime)
    workflow_filter = replace(
        _filter(call, query),
        statuses=tuple(query.status or (sorted(LIVE) if query.paused else ())),
        parent=query.parent,
        is_paused=query.paused,
        is_stuck=bool(query.stuck or query.cause),
        cause=query.cause,
    )
    matches = listing.page(call.settings.shards, workflow_filter, before, pager.size)
    return pager.respond(WorkflowPage, matches, _view, lambda workflow: workflow.position)


def counts(call: Call) -> ApiResponse:
    """GET /workflow-counts"""
    totals = listing.count(call.settings.shards, _filter(call, call.query_as(CountQuery)), COUNT_LIMIT)
    fields = {
        state: serialize(WorkflowCount, count=count, complete=is_complete)
        for state, (count, is_complete) in totals.items()
    }
    return as_json(serialize(WorkflowCounts, **fields))


def causes(call: Call) -> ApiResponse:
    """GET /workflow-causes"""
    stuck = replace(_filter(call, call.query_as(CountQuery)), is_stuck=True)
    matches = listing.page(call.settings.shards, stuck, None, MAX_GROUPED_WORKFLOWS + 1)
    groups = defaultdict(list)
    for workflow in matches[:MAX_GROUPED_WORKFLOWS]:
        if cause := workflow.cause:  # it may have continued since it was found
            groups[cause].append(workflow)
    items = [
        serialize(
            StuckGroupOut,
            cause=cause,
            title=cause_title(cause),
            count=len(members),
            newest=[_view(workflow) for workflow in members[:MAX_NAMED_WORKFLOWS]],
        )
        for cause, members in sorted(groups.items(), key=lambda group: (-len(group[1]), group[0]))
    ]
    count = sum(map(len, groups.values()))
    is_complete = len(matches) <= MAX_GROUPED_WORKFLOWS
    return as_json(serialize(StuckGroupPage, items=items, count=count, complete=is_complete))


def _filter(call: Call, query: CountQuery) -> listing.WorkflowFilter:
    return listing.WorkflowFilter(
        namespace=call.namespace,
        workflow=query.workflow,
        labels=labels_of(query.label),
        search=query.search,
        release=query.release,
        has_children=query.children,
        start=query.from_,
        end=query.to,
    )


def wait_fields(wait: Wait | None) -> dict[str, Any]:
    """Return the fields of a response that only live workflows fill."""
    fields = {name: getattr(wait, name, None) for name in ("waits_for", "wakes_at", "problem")}
    return fields | {"paused": bool(wait and wait.run.is_paused)}


def _view(workflow: listing.ListedWorkflow) -> Json:
    row = workflow.row
    return serialize(
        WorkflowOut,
        row,
        workflow_id=workflow.workflow_id,
        parent_id=workflow.parent_id,
        run_id=str(workflow.key),
        **wait_fields(workflow.wait),
    )


OPERATIONS = (
    Operation(
        "listWorkflows",
        "GET",
        "/workflows",
        index,
        "List workflows, newest first",
        tag="workflows",
        query=WorkflowQuery,
        response=WorkflowPage,
        problems=("bad_cursor", "not_found"),
        headers=("Link",),
    ),
    Operation(
        "countWorkflows",
        "GET",
        "/workflow-counts",
        counts,
        "Count running, stuck, failed and cancelled workflows",
        tag="workflows",
        query=CountQuery,
        response=WorkflowCounts,
    ),
    Operation(
        "groupStuckWorkflows",
        "GET",
        "/workflow-causes",
        causes,
        "Group stuck workflows by cause",
        tag="workflows",
        query=CountQuery,
        response=StuckGroupPage,
    ),
)
