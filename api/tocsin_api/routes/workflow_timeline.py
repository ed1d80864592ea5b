"""Timeline of a workflow over HTTP."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any

from pydantic import Field
from sqlalchemy import Connection

from tocsin.ids import RunKey, own_run
from tocsin.model.responses import Out
from tocsin.store.workflows import timeline
from tocsin.store.workflows.timeline import Status
from tocsin_api.http.operation import Operation
from tocsin_api.http.query import MAX_INTEGER, Digits, Query, QueryInstant
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.workflows import at_run

PAGE_SIZE = 200


class TimelineQuery(Query):
    """Filters of the spans, and a page of the list."""

    status: Status | None = Field(None, description="`running`, `succeeded` or `failed`.")
    from_: QueryInstant | None = Field(
        None, alias="from", description="Still running or ended at or after this time."
    )
    to: QueryInstant | None = Field(None, description="Started before this time.")
    after: Annotated[int, Digits] = Field(0, ge=0, le=MAX_INTEGER, description="`next` of the previous page.")


class SpanOut(Out):
    """Activity, child workflow or timer."""

    event: int = Field(description="Number of the event that started the span.")
    kind: str = Field(description="`activity`, `child` or `timer`.")
    name: str | None
    status: Status
    started_at: datetime
    ended_at: datetime | None
    ended_by: int | None = Field(
        description="Number of the event that ended the span; POST …/reset accepts it as `event`."
    )
    error: str | None
    run_id: str | None = Field(description="Run of the activity or child workflow.")


class PartOut(Out):
    """Interval of the overview."""

    count: int = Field(description="Number of spans that started in this interval.")
    failed: int


class TimelineOut(Out):
    """Page of spans, and an overview of all spans."""

    items: list[SpanOut]
    next: int | None = Field(description="Value of `after` for the next page; null on the last page.")
    first: datetime | None = Field(description="Start of the overview.")
    last: datetime | None = Field(description="End of the overview.")
    parts: list[PartOut] = Field(description=f"{timeline.PARTS} equal intervals from `first` to `last`.")


def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/timeline"""
    query = call.query_as(TimelineQuery)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        filters: dict[str, Any] = {"status": query.status, "start": query.from_, "end": query.to}
        rows = timeline.page(conn, key, after=query.after, limit=PAGE_SIZE + 1, **filters)
        overview = timeline.overview(conn, key)
        items = [_view(key, row) for row in rows[:PAGE_SIZE]]
        after = rows[PAGE_SIZE - 1].number if len(rows) > PAGE_SIZE else None
        parts = [serialize(PartOut, count=count, failed=failed) for count, failed in overview.parts]
        return as_json(serialize(TimelineOut, overview, items=items, next=after, parts=parts))

    return at_run(call, work, call.transaction)


def _view(key: RunKey, row: Any) -> Json:
    kind = row.kind.removesuffix("_wanted")
    run_id = None if kind == "timer" else row.earlier_run or str(own_run(key, row.seq))
    return serialize(SpanOut, row, event=row.number, kind=kind, run_id=run_id)


OPERATIONS = (
    Operation(
        "getWorkflowTimeline", "GET", "/workflows/{workflow_id}/timeline", read,
        "Get the activities of a workflow over time", tag="workflows", query=TimelineQuery, response=TimelineOut,
        problems=("not_found", "gone"),
    ),
)  # fmt: skip
