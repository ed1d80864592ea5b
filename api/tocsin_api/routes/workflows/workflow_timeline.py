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
from tocsin_api.http.query import MAX_INTEGER, Digits, Flag, Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.workflows.workflow_actions import at_run

PAGE_SIZE = 200


class TimelineQuery(Query):
    """Filters of the spans, and a page of the list."""

    status: Status | None = Field(None, description="`running`, `succeeded`, `failed` or `cancelled`.")
    name: str | None = Field(None, max_length=255, description="Name of the activity or child, or `timer`.")
    fold: Flag = Field(
        False,
        description=f"Return more than {timeline.UNFOLDED} spans of one name as a group; `items` keeps some of its "
        "failed and running spans.",
    )
    limit: Annotated[int, Digits] = Field(PAGE_SIZE, ge=1, le=PAGE_SIZE, description="Spans per page.")
    from_: QueryInstant | None = Field(
        None, alias="from", description="Still running or ended at or after this time."
    )
    to: QueryInstant | None = Field(None, description="Started before this time.")
    after: Annotated[int, Digits] = Field(0, ge=0, le=MAX_INTEGER, description="`next` of the previous page.")


class SpanOut(Out):  # type: ignore[no-redef]  # mypy's plugin adds its own `kwargs`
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
    has_run: bool = Field(
        description="False for a timer, and for a local activity, which is only in the history."
    )
    args: list[Any] | None = Field(description="Arguments; null if they are long or were not recorded.")
    kwargs: dict[str, Any] | None
    record_args: bool = Field(True, description="Whether the history has the arguments.")
    fires_at: datetime | None = Field(None, description="Time for which a timer was set.")


class SpanGroupOut(Out):
    """Spans with the same name."""

    event: int = Field(description="Number of the event that started the first span.")
    kind: str
    name: str | None
    count: int
    failed: int
    running: int
    started_at: datetime
    ended_at: datetime | None


class PartOut(Out):
    """Interval of the overview."""

    count: int = Field(description="Number of spans that started in this interval.")
    failed: int


class TimelineOut(Out):
    """Page of spans, and an overview of all spans."""

    items: list[SpanOut]
    groups: list[SpanGroupOut] = Field(
        default_factory=list, description="Only with `fold`; the same on every page."
    )
    next: int | None = Field(description="Value of `after` for the next page; null on the last page.")
    first: datetime | None = Field(description="Start of the overview.")
    last: datetime | None = Field(description="End of the overview; the present while anything runs.")
    parts: list[PartOut] = Field(description=f"{timeline.PARTS} equal intervals from `first` to `last`.")


def read(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/timeline"""
    query = call.query_as(TimelineQuery)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        chosen = timeline.SpanFilter(
            status=query.status, name=query.name, start=query.from_, end=query.to, fold=query.fold
        )
        line = timeline.read(conn, key, chosen, after=query.after, limit=query.limit + 1)
        items = [_view(key, row) for row in line.spans[: query.limit]]
        after = items[-1]["event"] if len(line.spans) > query.limit else None
        groups = [serialize(SpanGroupOut, row, event=row.number, kind=_kind(row)) for row in line.groups]
        parts = [serialize(PartOut, count=count, failed=failed) for count, failed in line.parts]
        return as_json(serialize(TimelineOut, line, items=items, groups=groups, next=after, parts=parts))

    return at_run(call, work, call.transaction)


def _kind(row: Any) -> str:
    return str(row.kind.removesuffix("_wanted"))


def _view(key: RunKey, row: Any) -> Json:
    kind = _kind(row)
    run_id = None if kind == "timer" else row.earlier_run or str(own_run(key, row.seq))
    return serialize(
        SpanOut,
        row,
        event=row.number,
        kind=kind,
        run_id=run_id,
        fires_at=row.fires_at,
        record_args=row.record_args,
    )


OPERATIONS = (
    Operation(
        "getWorkflowTimeline",
        "GET",
        "/workflows/{workflow_id}/timeline",
        read,
        "Get the activities of a workflow over time",
        tag="workflows",
        query=TimelineQuery,
        response=TimelineOut,
        problems=("not_found", "gone"),
    ),
)
